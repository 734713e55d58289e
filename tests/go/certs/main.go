// Command certs generates certificate chains and keys, tries each in real handshakes of Go's crypto/tls, and records
// the verdicts. tests/server/tls/go_verdicts.rs checks that Kontiki's are the same. From tests/go:
//
//	go run ./certs ../fixtures/tls/go_verdicts.json.gz
//
// Use the Go release that etcd is built with. Valid certificates last until the year 9999.
package main

import (
	"compress/gzip"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"net"
	"os"
	"runtime"
	"time"
)

// A record is the content of three files, and what Go makes of them.
type record struct {
	Name    string `json:"name"`
	Trusted string `json:"trusted"`
	Chain   string `json:"chain"`
	Key     string `json:"key"`
	// Host is what a client dials when the chain is the server's.
	Host string `json:"host"`
	// MaxVersion is a value of --tls-max-version.
	MaxVersion string `json:"max_version"`
	// AsServer and AsClient are the errors of the verifying end, or empty.
	AsServer string `json:"as_server"`
	AsClient string `json:"as_client"`
	// User is the common name that the server sees.
	User string `json:"user"`
}

var records []record

// add records a case, with the host "host.test" and TLS 1.3 unless it says otherwise.
func add(r record) {
	if r.Host == "" {
		r.Host = "host.test"
	}
	if r.MaxVersion == "" {
		r.MaxVersion = "TLS1.3"
	}
	if err := judge(&r); err != nil {
		r.AsServer, r.AsClient = "load: "+err.Error(), "load: "+err.Error()
	}
	records = append(records, r)
}

// judge fills in the verdicts. It loads the files as etcd does, and returns an error if that fails.
func judge(r *record) error {
	pair, err := tls.X509KeyPair([]byte(r.Chain), []byte(r.Key))
	if err != nil {
		return err
	}
	pool := x509.NewCertPool()
	for block, rest := pem.Decode([]byte(r.Trusted)); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return err
		}
		pool.AddCert(certificate)
	}
	version := map[string]uint16{"TLS1.2": tls.VersionTLS12, "TLS1.3": tls.VersionTLS13}[r.MaxVersion]

	_, err = handshake(
		tls.Client, &tls.Config{RootCAs: pool, ServerName: r.Host, MaxVersion: version},
		tls.Server, &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &pair, nil }})
	if err != nil {
		r.AsServer = err.Error()
	}

	plain := issue(leaf(), nil)
	own := tls.Certificate{Certificate: [][]byte{plain.der}, PrivateKey: plain.key}
	shown := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	state, err := handshake(
		tls.Server, &tls.Config{Certificates: []tls.Certificate{own}, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert},
		tls.Client, &tls.Config{InsecureSkipVerify: true, GetClientCertificate: shown, MaxVersion: version})
	if err != nil {
		r.AsClient = err.Error()
	} else {
		r.User = state.PeerCertificates[0].Subject.CommonName
	}
	return nil
}

type side func(net.Conn, *tls.Config) *tls.Conn

var listener = must(net.Listen("tcp", "127.0.0.1:0"))

// handshake returns what the verifying end sees.
func handshake(verifier side, its *tls.Config, prover side, theirs *tls.Config) (tls.ConnectionState, error) {
	a := must(net.Dial("tcp", listener.Addr().String()))
	b := must(listener.Accept())
	defer a.Close()
	check(a.SetDeadline(time.Now().Add(time.Minute)))
	go func() {
		defer b.Close()
		// Its error only repeats the verifier's alert.
		_, _ = io.Copy(io.Discard, prover(b, theirs))
	}()
	connection := verifier(a, its)
	err := connection.Handshake()
	return connection.ConnectionState(), err
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: certs OUTPUT.json.gz")
	}
	for _, generate := range []func(){
		algorithms, keyEncodings, pemFiles, everyPosition, subjects, hosts, shapes, nameConstraints, policies, mixtures,
	} {
		generate()
	}
	file := must(os.Create(os.Args[1]))
	zipped := must(gzip.NewWriterLevel(file, gzip.BestCompression))
	check(json.NewEncoder(zipped).Encode(map[string]any{"go": runtime.Version(), "cases": records}))
	check(zipped.Close())
	check(file.Close())
	log.Printf("%d cases", len(records))
}
