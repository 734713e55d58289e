package main

// Cases about algorithms, and about how keys and files are encoded.

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"embed"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strings"
)

// RSA keys take long to generate. These are from `openssl genrsa -traditional`, and protect nothing.
//
//go:embed testdata
var testdata embed.FS

func rsaKey(name string) *rsa.PrivateKey {
	block, _ := pem.Decode(must(testdata.ReadFile("testdata/" + name + ".pem")))
	return must(x509.ParsePKCS1PrivateKey(block.Bytes))
}

func ecKey(curve elliptic.Curve) *ecdsa.PrivateKey {
	return must(ecdsa.GenerateKey(curve, rand.Reader))
}

var keys = map[string]crypto.Signer{
	"RSA-1024": rsaKey("rsa1024"), "RSA-2048": rsaKey("rsa2048"), "RSA-8192": rsaKey("rsa8192"),
	"RSA of 3 primes": rsaKey("rsa3primes"), "Ed25519": edKey("other"),
	"P-224": ecKey(elliptic.P224()), "P-256": ecKey(elliptic.P256()),
	"P-384": ecKey(elliptic.P384()), "P-521": ecKey(elliptic.P521()),
}

func key(k crypto.Signer) change { return func(s *spec) { s.key = k } }

// each visits a map in the order of its keys.
func each[V any](m map[string]V, visit func(string, V)) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		visit(name, m[name])
	}
}

func algorithms() {
	each(keys, func(name string, k crypto.Signer) {
		for _, version := range []string{"TLS1.2", "TLS1.3"} {
			r := chain(fmt.Sprintf("leaf key %s, %s", name, version), ca("root"), leaf().with(key(k)))
			r.MaxVersion = version
			add(r)
		}
		root := ca("root").with(key(k))
		signed := func(how string, c change) { add(chain(fmt.Sprintf("CA key %s, %s", name, how), root, leaf().with(c))) }
		signed("forged", func(s *spec) { s.forged = true })
		for _, hash := range []crypto.Hash{crypto.SHA1, crypto.SHA224, crypto.SHA256, crypto.SHA384, crypto.SHA512} {
			signed(hash.String(), func(s *spec) { s.hash = hash })
		}
	})
	root := ca("root").with(key(keys["RSA-2048"]))
	for _, hash := range []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512} {
		for _, salt := range []int{20, hash.Size(), 256 - 2 - hash.Size()} {
			add(chain(fmt.Sprintf("RSA-PSS, %v, salt %d", hash, salt), root, leaf().with(func(s *spec) { s.hash, s.salt = hash, salt })))
		}
	}
	each(map[string]change{
		"MD5":                  func(s *spec) { s.hash = crypto.MD5 },
		"no NULL":              func(s *spec) { s.algorithm = seq(oid("1.2.840.113549.1.1.11")) },
		"that of another key":  func(s *spec) { s.algorithm = seq(oid("1.2.840.10045.4.3.2")) },
		"another one outside":  func(s *spec) { s.outerAlgorithm = seq(oid("1.2.840.113549.1.1.12"), null) },
		"no NULL only outside": func(s *spec) { s.outerAlgorithm = seq(oid("1.2.840.113549.1.1.11")) },
	}, func(name string, c change) { add(chain("signature algorithm: "+name, root, leaf().with(c))) })
	add(chain("a root that signed itself with SHA-1", root.with(func(s *spec) { s.hash = crypto.SHA1 }), leaf()))

	public := x509.MarshalPKCS1PublicKey(&rsaKey("rsa2048").PublicKey)
	point := must(keys["P-256"].(*ecdsa.PrivateKey).PublicKey.Bytes())
	huge := seq(integer(new(big.Int).SetBit(big.NewInt(1), 9000, 1)), integer(65537))
	each(map[string][]byte{
		"RSA without NULL": seq(seq(oid(rsaEncryption)), bitString(public)),
		"RSA for PSS only": seq(seq(oid("1.2.840.113549.1.1.10")), bitString(public)),
		"RSA of 9001 bits": seq(seq(oid(rsaEncryption), null), bitString(huge)),
		"compressed point": seq(seq(oid(ecPublicKey), oid(curves["P-256"])), bitString(append([]byte{2 + point[64]&1}, point[1:33]...))),
		"secp256k1":        seq(seq(oid(ecPublicKey), oid("1.3.132.0.10")), bitString(point)),
		"Ed448":            seq(seq(oid("1.3.101.113")), bitString(make([]byte, 57))),
	}, func(name string, spki []byte) {
		odd := func(s *spec) { s.spki = spki }
		add(chain("public key of the root: "+name, root.with(odd), leaf()))
		r := chain("public key of an unrelated certificate: "+name, ca("root"), leaf())
		r.Chain += file(issue(ca("unrelated").with(odd), nil))
		add(r)
	})
}

const rsaEncryption, ecPublicKey = "1.2.840.113549.1.1.1", "1.2.840.10045.2.1"

var curves = map[string]string{"P-256": "1.2.840.10045.3.1.7", "P-384": "1.3.132.0.34", "P-521": "1.3.132.0.35"}

func pkcs8(version int, algorithm, key []byte, more ...[]byte) []byte {
	return seq(append([][]byte{integer(version), algorithm, tlv(0x04, key)}, more...)...)
}

func keyEncodings() {
	try := func(kind string, k crypto.Signer, encodings map[string][]byte) {
		r := chain("", ca("root"), leaf().with(key(k)))
		each(encodings, func(name string, der []byte) {
			for _, label := range []string{"PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"} {
				r.Name, r.Key = fmt.Sprintf("%s key: %s, as %s", kind, name, label), armor(label, der)
				add(r)
			}
		})
	}
	attributes := tlv(0xa0, seq(oid(keyUsage), tlv(0x31, []byte{3, 2, 0, 0x90})))

	each(curves, func(name, id string) {
		// The number begins with a zero byte, so that it has a shorter encoding.
		curve := keys[name].(*ecdsa.PrivateKey).Curve
		scalar := must(ecKey(curve).Bytes())
		scalar[0] = 0
		k := must(ecdsa.ParseRawPrivateKey(curve, scalar))
		algorithm, parameters := seq(oid(ecPublicKey), oid(id)), tlv(0xa0, oid(id))
		public := tlv(0xa1, bitString(must(k.PublicKey.Bytes())))
		sec1 := func(scalar []byte, more ...[]byte) []byte {
			return seq(append([][]byte{integer(1), tlv(0x04, scalar)}, more...)...)
		}
		try(name, k, map[string][]byte{
			"SEC 1":                        sec1(scalar, parameters, public),
			"SEC 1 without the public key": sec1(scalar, parameters),
			"SEC 1 without the curve":      sec1(scalar, public),
			"SEC 1, short":                 sec1(scalar[1:], parameters),
			"SEC 1, padded":                sec1(append([]byte{0, 0}, scalar...), parameters),
			"SEC 1, too long":              sec1(append([]byte{1}, scalar...), parameters),
			"SEC 1, zero":                  sec1([]byte{0}, parameters),
			"SEC 1, wrong public key":      sec1(scalar, parameters, tlv(0xa1, bitString(must(ecKey(curve).PublicKey.Bytes())))),
			"PKCS 8":                       pkcs8(0, algorithm, sec1(scalar, public)),
			"PKCS 8 as keytool saves it":   pkcs8(0, algorithm, sec1(scalar)),
			"PKCS 8 with the curve twice":  pkcs8(0, algorithm, sec1(scalar, parameters, public)),
			"PKCS 8 with the curve inside": pkcs8(0, seq(oid(ecPublicKey)), sec1(scalar, parameters)),
			"PKCS 8 with attributes":       pkcs8(0, algorithm, sec1(scalar), attributes),
			"PKCS 8 and more bytes":        append(pkcs8(0, algorithm, sec1(scalar)), 0, 0),
			"another key":                  must(x509.MarshalECPrivateKey(ecKey(curve))),
		})
	})

	r := rsaKey("rsa2048")
	whole, algorithm := x509.MarshalPKCS1PrivateKey(r), seq(oid(rsaEncryption), null)
	numbers := slices.Concat(integer(0), integer(r.N), integer(r.E), integer(r.D), integer(r.Primes[0]), integer(r.Primes[1]))
	try("RSA", r, map[string][]byte{
		"PKCS 1":                     whole,
		"PKCS 1 without CRT values":  seq(numbers),
		"PKCS 1, wrong CRT values":   seq(numbers, integer(3), integer(3), integer(3)),
		"PKCS 1, cut":                whole[:len(whole)-1],
		"PKCS 8":                     pkcs8(0, algorithm, whole),
		"PKCS 8 without NULL":        pkcs8(0, seq(oid(rsaEncryption)), whole),
		"PKCS 8 with attributes":     pkcs8(0, algorithm, whole, attributes),
		"PKCS 8 of a key for PSS":    pkcs8(0, seq(oid("1.2.840.113549.1.1.10")), whole),
		"a key of another algorithm": must(x509.MarshalPKCS8PrivateKey(keys["P-256"])),
	})

	e, algorithm := edKey("user"), seq(oid("1.3.101.112"))
	try("Ed25519", e, map[string][]byte{
		"PKCS 8":             pkcs8(0, algorithm, tlv(0x04, e.Seed())),
		"PKCS 8, version 2":  pkcs8(1, algorithm, tlv(0x04, e.Seed()), attributes, tlv(0x81, []byte{0}, e[32:])),
		"PKCS 8, long seed":  pkcs8(0, algorithm, tlv(0x04, e)),
		"PKCS 8 with a NULL": pkcs8(0, seq(oid("1.3.101.112"), null), tlv(0x04, e.Seed())),
	})
}

func pemFiles() {
	replace := func(old, new string) func(string) string {
		return func(s string) string { return strings.ReplaceAll(s, old, new) }
	}
	before := func(text string) func(string) string { return func(s string) string { return text + s } }
	good := chain("", ca("root"), ca("middle"), leaf())
	each(map[string]func(string) string{
		"CRLF":                  replace("\n", "\r\n"),
		"spaces at line ends":   replace("\n", " \t\n"),
		"empty lines":           replace("\n", "\n\n"),
		"indented":              func(s string) string { return "  " + strings.ReplaceAll(s, "\n", "\n  ") },
		"commented out":         replace("-----BEGIN", "# -----BEGIN"),
		"a header":              replace("-----\nM", "-----\nComment: text\n\nM"),
		"no last line end":      strings.TrimSpace,
		"another label at END":  replace("END ", "END X"),
		"the label of old days": replace("CERTIFICATE", "X509 CERTIFICATE"),
		"text before":           before("Bag Attributes\n    friendlyName: \u00e4\n"),
		"a byte order mark":     before("\ufeff"),
		"a broken block before": before("-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n"),
		"an open block before":  before("-----BEGIN CERTIFICATE-----\nAAAA\n"),
	}, func(name string, edit func(string) string) {
		each(map[string]func(*record) *string{
			"trusted": func(r *record) *string { return &r.Trusted },
			"chain":   func(r *record) *string { return &r.Chain },
			"key":     func(r *record) *string { return &r.Key },
		}, func(which string, field func(*record) *string) {
			r := good
			r.Name, *field(&r) = fmt.Sprintf("PEM of %s: %s", which, name), edit(*field(&r))
			add(r)
		})
	})
	r := good
	r.Name, r.Chain, r.Key = "PEM: key and chain in one file", good.Key+good.Chain, good.Chain+good.Key
	add(r)
	r = good
	r.Name, r.Key = "PEM: EC PARAMETERS before the key", armor("EC PARAMETERS", oid(curves["P-256"]))+good.Key
	add(r)
}
