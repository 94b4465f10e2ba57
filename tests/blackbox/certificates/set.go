package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// set is what is generated: the cases, and the authorities that the server under test is told to trust.
type set struct {
	// common is the trusted authority of all cases that ask nothing of theirs.
	common  *party
	trusted []*party
	cases   map[string][]*party
}

// choice is one of several alternatives, for cases that combine them.
type choice struct {
	name   string
	option option
}

// keys are shared by the cases, so that making hundreds of them takes no time.
var keys = struct{ root, other, intermediate, leaf crypto.Signer }{ecKey(), ecKey(), ecKey(), ecKey()}

func ecKey() crypto.Signer {
	return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
}

// root makes a trusted authority.
func (s *set) root(options ...option) *party {
	root := selfSigned(authority(fmt.Sprintf("root %d", len(s.trusted)), keys.root), options...)
	return s.trust(root)
}

// trust has the server under test trust somebody.
func (s *set) trust(whom *party) *party {
	s.trusted = append(s.trusted, whom)
	return whom
}

// add takes up a case: what a client or a server shows, its own certificate first.
func (s *set) add(name string, chain ...*party) {
	if _, taken := s.cases[name]; taken {
		panic("two cases are named " + name)
	}
	s.cases[name] = chain
}

// generate writes the set.
func generate(directory string) error {
	s := &set{cases: map[string][]*party{}}
	s.common = s.root()
	for _, family := range []func(*set){
		usagesOfKeys, versions, shapes, pathLengths, dates, leaves, twins, crossed,
		subjects, alternativeNames, constraints, policies,
		keyAlgorithms, signatures, serials, extensions, encodings,
		mixedConstraints, nameSyntax, olderVersions, randomConstraints, randomPolicies, randomDamage,
	} {
		family(s)
	}
	if err := os.MkdirAll(filepath.Join(directory, "cases"), 0o700); err != nil {
		return err
	}
	if err := write(filepath.Join(directory, "trusted.pem"), nil, s.trusted); err != nil {
		return err
	}
	server := s.common.member()
	if err := write(filepath.Join(directory, "server.pem"), server.key, []*party{server}); err != nil {
		return err
	}
	for name, chain := range s.cases {
		if err := write(filepath.Join(directory, "cases", name+".pem"), chain[0].key, chain); err != nil {
			return err
		}
	}
	return nil
}

// write makes a file of certificates, and of a key if there is one.
func write(path string, key crypto.Signer, chain []*party) error {
	var text []byte
	for _, party := range chain {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: party.der})...)
	}
	if key != nil {
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			return err
		}
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})...)
	}
	return os.WriteFile(path, text, 0o600)
}

// read gives the blocks of a file that write made.
func read(path string) (*tls.Certificate, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var found tls.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			found.Certificate = append(found.Certificate, block.Bytes)
		} else if found.PrivateKey, err = x509.ParsePKCS8PrivateKey(block.Bytes); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
	}
	return &found, nil
}

// testCase is a case as it was read.
type testCase struct {
	name  string
	chain *tls.Certificate
}

// readCases reads the cases in the order of their names.
func readCases(directory string) ([]testCase, error) {
	paths, err := filepath.Glob(filepath.Join(directory, "cases", "*.pem"))
	if err != nil {
		return nil, err
	}
	if len(paths) == 0 {
		return nil, fmt.Errorf("%s has no cases: generate them first", directory)
	}
	cases := make([]testCase, len(paths))
	for number, path := range paths {
		chain, err := read(path)
		if err != nil {
			return nil, err
		}
		cases[number] = testCase{strings.TrimSuffix(filepath.Base(path), ".pem"), chain}
	}
	return cases, nil
}
