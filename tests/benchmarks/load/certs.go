package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	crand "crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"time"
)

// certs writes an authority and the certificates of a server and a client agent.
func certs() {
	var ca *x509.Certificate
	var caKey *ecdsa.PrivateKey
	for n, name := range []string{"ca", "server", "client"} {
		key := must(ecdsa.GenerateKey(elliptic.P256(), crand.Reader))
		cert := &x509.Certificate{SerialNumber: big.NewInt(int64(n + 1)), Subject: pkix.Name{CommonName: name + ".dc1.consul"},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0), BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature}
		if ca == nil {
			cert.IsCA, cert.KeyUsage, ca, caKey = true, cert.KeyUsage|x509.KeyUsageCertSign, cert, key
		} else {
			cert.DNSNames = []string{name + ".dc1.consul", "localhost"}
			cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		}
		der := must(x509.CreateCertificate(crand.Reader, cert, ca, &key.PublicKey, caKey))
		os.WriteFile(filepath.Join(job.Dir, name+".pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600)
		os.WriteFile(filepath.Join(job.Dir, name+".key"), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: must(x509.MarshalECPrivateKey(key))}), 0o600)
	}
}
