package migration

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// writeCertificates writes NAME.pem and NAME.key for "ca", for "member" and "client", which it signs, and for
// "stranger", which it does not.
func writeCertificates(t *testing.T, dir string) {
	issue := func(name string, cert, issuer *x509.Certificate, issuerKey *ecdsa.PrivateKey) *ecdsa.PrivateKey {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		if issuer == nil {
			issuer, issuerKey = cert, key
		}
		cert.Subject = pkix.Name{Organization: []string{name}}
		cert.NotBefore, cert.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
		certDER, err := x509.CreateCertificate(rand.Reader, cert, issuer, key.Public(), issuerKey)
		require.NoError(t, err)
		keyDER, err := x509.MarshalECPrivateKey(key)
		require.NoError(t, err)
		for suffix, block := range map[string]pem.Block{
			".pem": {Type: "CERTIFICATE", Bytes: certDER}, ".key": {Type: "EC PRIVATE KEY", Bytes: keyDER},
		} {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name+suffix), pem.EncodeToMemory(&block), 0o600))
		}
		return key
	}
	leaf := func() *x509.Certificate {
		return &x509.Certificate{
			IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
			KeyUsage:    x509.KeyUsageDigitalSignature,
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		}
	}
	ca := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	caKey := issue("ca", ca, nil, nil)
	issue("member", leaf(), ca, caKey)
	issue("client", leaf(), ca, caKey)
	issue("stranger", leaf(), nil, nil)
}
