package main

// Certificates are encoded here, because crypto/x509 refuses to create most of the odd ones.

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	_ "crypto/md5"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"net/netip"
	"slices"
)

func tlv(tag byte, parts ...[]byte) []byte {
	der := must(asn1.Marshal(bytes.Join(parts, nil)))
	der[0] = tag
	return der
}

func seq(parts ...[]byte) []byte      { return tlv(0x30, parts...) }
func text(tag byte, s string) []byte  { return tlv(tag, []byte(s)) }
func integer(value any) []byte        { return must(asn1.Marshal(value)) }
func bitString(content []byte) []byte { return tlv(0x03, []byte{0}, content) }
func armor(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

var null, yes = []byte{5, 0}, []byte{1, 1, 0xff}

func oid(dotted string) []byte {
	return tlv(0x06, must(must(x509.ParseOID(dotted)).MarshalBinary()))
}

func attribute(id string, value []byte) []byte { return tlv(0x31, seq(oid(id), value)) }
func commonName(name string) []byte            { return seq(attribute("2.5.4.3", text(0x0c, name))) }

func email(s string) []byte { return text(0x81, s) }
func dns(s string) []byte   { return text(0x82, s) }
func uri(s string) []byte   { return text(0x86, s) }
func ip(s string) []byte    { return tlv(0x87, netip.MustParseAddr(s).AsSlice()) }
func network(address, mask string) []byte {
	return tlv(0x87, netip.MustParseAddr(address).AsSlice(), netip.MustParseAddr(mask).AsSlice())
}

const (
	subjectKeyID, keyUsage, altNames, basicConstraints = "2.5.29.14", "2.5.29.15", "2.5.29.17", "2.5.29.19"
	constraints, crlPoints, certPolicies, mappings     = "2.5.29.30", "2.5.29.31", "2.5.29.32", "2.5.29.33"
	authorityKeyID, policyLimits, extendedUsage        = "2.5.29.35", "2.5.29.36", "2.5.29.37"
	inhibitAny, infoAccess, anyPolicy                  = "2.5.29.54", "1.3.6.1.5.5.7.1.1", "2.5.29.32.0"
	serverAuth, clientAuth, anyUsage                   = "1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2", "2.5.29.37.0"
)

type extension struct {
	id       string
	critical bool
	value    []byte
}

// A spec describes a certificate. Its optional fields replace what issue would derive.
type spec struct {
	version                   int
	serial                    []byte
	subject                   []byte
	notBefore, notAfter       []byte
	extensions                []extension
	key                       crypto.Signer
	hash                      crypto.Hash
	salt                      int // of RSA-PSS; 0 for PKCS #1
	issuer, spki              []byte
	algorithm, outerAlgorithm []byte
	forged                    bool
}

type cert struct {
	spec
	der []byte
}

type change func(*spec)

// set replaces an extension. Without a value it removes it.
func set(id string, critical bool, value []byte) change {
	return func(s *spec) {
		s.extensions = slices.DeleteFunc(slices.Clone(s.extensions), func(e extension) bool { return e.id == id })
		if value != nil {
			s.extensions = append(s.extensions, extension{id, critical, value})
		}
	}
}

func (s spec) with(changes ...change) spec {
	for _, change := range changes {
		change(&s)
	}
	return s
}

// edKey derives a key from a name. So equal certificates have equal bytes, and the fixture compresses well.
func edKey(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

func named(name string) spec {
	return spec{
		version: 3, serial: []byte{1}, subject: commonName(name), key: edKey(name), hash: crypto.SHA256,
		notBefore: text(0x17, "000101000000Z"), notAfter: text(0x18, "99991231235959Z"),
	}
}

func ca(name string) spec { return named(name).with(set(basicConstraints, true, seq(yes))) }
func leaf() spec          { return named("user").with(set(altNames, false, seq(dns("host.test")))) }

// signatureAlgorithm returns the identifier, and the options that sign accordingly.
func signatureAlgorithm(s spec, key crypto.Signer) ([]byte, crypto.SignerOpts) {
	switch key.(type) {
	case *ecdsa.PrivateKey:
		arc := map[crypto.Hash]string{crypto.SHA1: "1", crypto.SHA224: "3.1", crypto.SHA256: "3.2", crypto.SHA384: "3.3", crypto.SHA512: "3.4"}
		return seq(oid("1.2.840.10045.4." + arc[s.hash])), s.hash
	case *rsa.PrivateKey:
		if s.salt == 0 {
			arc := map[crypto.Hash]string{crypto.MD5: "4", crypto.SHA1: "5", crypto.SHA224: "14", crypto.SHA256: "11", crypto.SHA384: "12", crypto.SHA512: "13"}
			return seq(oid("1.2.840.113549.1.1."+arc[s.hash]), null), s.hash
		}
		arc := map[crypto.Hash]string{crypto.SHA256: "1", crypto.SHA384: "2", crypto.SHA512: "3"}
		hash := seq(oid("2.16.840.1.101.3.4.2."+arc[s.hash]), null)
		parameters := seq(tlv(0xa0, hash), tlv(0xa1, seq(oid("1.2.840.113549.1.1.8"), hash)), tlv(0xa2, integer(s.salt)))
		return seq(oid("1.2.840.113549.1.1.10"), parameters), &rsa.PSSOptions{SaltLength: s.salt, Hash: s.hash}
	}
	return seq(oid("1.3.101.112")), crypto.Hash(0)
}

func or(given, derived []byte) []byte {
	if given != nil {
		return given
	}
	return derived
}

// issue signs a certificate. Without an issuer it is self-signed.
func issue(s spec, issuer *cert) *cert {
	by := s
	if issuer != nil {
		by = issuer.spec
	}
	algorithm, options := signatureAlgorithm(s, by.key)
	algorithm = or(s.algorithm, algorithm)
	var version, extensions []byte
	if s.version > 1 {
		version = tlv(0xa0, integer(s.version-1))
	}
	for _, e := range s.extensions {
		critical := map[bool][]byte{true: yes}[e.critical]
		extensions = append(extensions, seq(oid(e.id), critical, tlv(0x04, e.value))...)
	}
	if extensions != nil {
		extensions = tlv(0xa3, seq(extensions))
	}
	spki := or(s.spki, must(x509.MarshalPKIXPublicKey(s.key.Public())))
	signed := seq(version, tlv(0x02, s.serial), algorithm, or(s.issuer, by.subject), seq(s.notBefore, s.notAfter), s.subject, spki, extensions)
	signature := must(crypto.SignMessage(by.key, rand.Reader, signed, options))
	if s.forged {
		signature[len(signature)/2] ^= 1
	}
	return &cert{s, seq(signed, or(s.outerAlgorithm, algorithm), bitString(signature))}
}

func file(certificates ...*cert) (content string) {
	for _, c := range certificates {
		content += armor("CERTIFICATE", c.der)
	}
	return content
}

// files makes a case of the trusted certificates and those that are sent, the leaf first.
func files(name string, trusted []*cert, sent ...*cert) record {
	key := armor("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(sent[0].key)))
	return record{Name: name, Trusted: file(trusted...), Chain: file(sent...), Key: key}
}

// chain makes a case in which each certificate signs the next. The first is trusted, and the others are sent.
func chain(name string, specs ...spec) record {
	root := issue(specs[0], nil)
	sent := []*cert{root}
	for _, s := range specs[1:] {
		sent = slices.Insert(sent, 0, issue(s, sent[0]))
	}
	return files(name, []*cert{root}, sent[:max(len(sent)-1, 1)]...)
}
