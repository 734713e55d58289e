package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"time"
)

func (c *cluster) caFile() string { return filepath.Join(c.dir, "ca.pem") }

// configureLikeKubeadm gives the members kubeadm's flags: clients and peers need certificates, and probes have a port without TLS.
func (c *cluster) configureLikeKubeadm() error {
	if err := c.writeKubeadmCertificates(); err != nil {
		return err
	}
	progressFlag := "--watch-progress-notify-interval"
	if c.server.name == etcdName && strings.Contains(c.server.version, "etcd Version: 3.5") {
		progressFlag = "--experimental-watch-progress-notify-interval"
	}
	c.isLikeKubeadm = true
	c.flags = append(c.flags, "--snapshot-count", "10000", progressFlag, "5s",
		"--cert-file", c.certFile(), "--key-file", c.keyFile(), "--trusted-ca-file", c.caFile(), "--client-cert-auth",
		"--peer-cert-file", c.certFile(), "--peer-key-file", c.keyFile(), "--peer-trusted-ca-file", c.caFile(), "--peer-client-cert-auth")
	return nil
}

// writeKubeadmCertificates writes a CA, and one certificate that all servers and clients use. kubeadm's keys are RSA, too.
func (c *cluster) writeKubeadmCertificates() error {
	caKey, caKeyErr := rsa.GenerateKey(rand.Reader, 2048)
	key, keyErr := rsa.GenerateKey(rand.Reader, 2048)
	if err := errors.Join(caKeyErr, keyErr); err != nil {
		return err
	}
	notBefore := time.Now().Add(-time.Hour)
	notAfter := time.Now().AddDate(1, 0, 0)
	caTemplate := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "bench CA"},
		NotBefore:             notBefore,
		NotAfter:              notAfter,
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "bench"},
		NotBefore:   notBefore,
		NotAfter:    notAfter,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	caDER, caErr := x509.CreateCertificate(rand.Reader, caTemplate, caTemplate, caKey.Public(), caKey)
	certDER, certErr := x509.CreateCertificate(rand.Reader, template, caTemplate, key.Public(), caKey)
	if err := errors.Join(caErr, certErr); err != nil {
		return err
	}
	ca, err := x509.ParseCertificate(caDER)
	if err != nil {
		return err
	}
	c.tls = &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{{Certificate: [][]byte{certDER}, PrivateKey: key}}}
	c.tls.RootCAs.AddCert(ca)
	return errors.Join(
		writePEM(c.caFile(), "CERTIFICATE", caDER),
		writePEM(c.certFile(), "CERTIFICATE", certDER),
		writePEM(c.keyFile(), "RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key)))
}
