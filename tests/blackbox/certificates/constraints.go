package main

import (
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
)

// rawConstraints writes a name constraints extension from the bases of its subtrees.
func rawConstraints(critical bool, permitted, excluded []asn1.RawValue, bounds ...asn1.RawValue) option {
	var lists []asn1.RawValue
	for tag, bases := range [][]asn1.RawValue{permitted, excluded} {
		var list []byte
		for _, base := range bases {
			list = append(list, sequence(append([]asn1.RawValue{base}, bounds...)...)...)
		}
		if len(list) > 0 {
			lists = append(lists, asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tag, IsCompound: true, Bytes: list})
		}
	}
	return extended(critical, sequence(lists...), 2, 5, 29, 30)
}

func cidr(text string) asn1.RawValue {
	_, network, err := net.ParseCIDR(text)
	return general(address, string(must(network, err).IP)+string(network.Mask))
}

var (
	loopback       = general(address, "\x7f\x00\x00\x01")
	emptyDirectory = general(directory, string(sequence()))
)

// mixedConstraints: a subtree that Go does not compare, or one with bounds, leaves the others in force.
func mixedConstraints(s *set) {
	domain := general(dns, "example.com")
	for name, other := range map[string]asn1.RawValue{
		"directory":        emptyDirectory,
		"broken-directory": general(directory, "?"),
		"number":           general(number, "\x2a\x03\x04"),
		"unknown":          general(20, "?"),
	} {
		for _, critical := range []bool{false, true} {
			for place, constraint := range map[string]option{
				"permitted-first": rawConstraints(critical, []asn1.RawValue{domain, other}, nil),
				"permitted-last":  rawConstraints(critical, []asn1.RawValue{other, domain}, nil),
				"excluded-last":   rawConstraints(critical, nil, []asn1.RawValue{other, domain}),
				"bounded":         rawConstraints(critical, []asn1.RawValue{domain}, []asn1.RawValue{other}, general(1, "\x05")),
			} {
				issuer := s.common.authority("issuer", constraint)
				for _, host := range []string{"a.example.com", "a.example.org"} {
					leaf := issuer.member(called(general(dns, host), loopback))
					s.add(fmt.Sprintf("mixed-%s-%s-critical-%v-%s", name, place, critical, host), leaf, issuer)
				}
			}
		}
	}
}

var (
	hostNames = []string{
		"example.com", "a.example.com", "A.B.Example.COM", "anexample.com", "example.org", "*.example.com",
		"*a.example.com", "*.com", "*", "", "example.com.", ".example.com", "a..example.com", "a b.example.com",
	}
	mailboxes = []string{
		"ann@example.com", "ann@EXAMPLE.com", "Ann@example.com", "ann@a.example.com", "ann@example.org", `"ann"@example.com`,
		`a\nn@example.com`, `"a n"@example.com`, `""@example.com`, `"ann@example.com`, ".ann@example.com", "a..n@example.com",
		"ann", "ann@", "@example.com", "ann@example.com.", "ann@b@example.com", "a(n@example.com", "ann@*.example.com",
	}
	uris = []string{
		"spiffe://example.com/a", "https://A.example.com:8443/", "https://example.org", "https://ann:x@a.example.com?q=%",
		"https://example.com@example.org/", "https://example.org#@example.com", "https://example.org?@example.com",
		"//example.com/", "urn:uuid:%", "a/b:c", "1a:b", ":a", "file:///a", "https://127.0.0.1/", "https://[::1]:1/",
		"https://[::1]", "https://[127.0.0.1]/", "https://example.com./", "https://example.com.:1/", "https://example.com:/",
		"https://example.com:x/", "https://a:1:2/", "other://a:1:2/", "https://a b/", "https://example.com/%zz",
		"https://example.com/#%", "https://ex%61mple.com/", "https://a^@example.com/", `https://example.org\@example.com/`,
		"https://:1/", "", "*", "https://example.com/\x01",
	}
	domains  = []string{"example.com", ".example.com", "a.example.com", "EXAMPLE.org", "com", ""}
	networks = []string{"127.0.0.0/8", "127.0.0.1/32", "10.0.0.0/8", "0.0.0.0/0", "::/0", "::1/128", "::ffff:0:0/96"}
)

// nameSyntax: each name alone, below a CA that constrains its kind, and as a constraint.
func nameSyntax(s *set) {
	for tag, names := range map[int][]string{dns: hostNames, mail: mailboxes, uri: uris} {
		base := []asn1.RawValue{general(tag, "example.com")}
		permits := s.common.authority("issuer", rawConstraints(true, base, nil))
		excludes := s.common.authority("issuer", rawConstraints(true, nil, []asn1.RawValue{general(tag, "a.example.com")}))
		for index, name := range names {
			title, leaf := fmt.Sprintf("syntax-%d-%d-", tag, index), called(general(tag, name), loopback)
			s.add(title+"unconstrained", s.common.member(leaf))
			s.add(title+"permitted", permits.member(leaf), permits)
			s.add(title+"excluded", excludes.member(leaf), excludes)
			if tag != uri {
				issuer := s.common.authority("issuer", rawConstraints(true, []asn1.RawValue{general(tag, name)}, nil))
				s.add(title+"as-constraint", issuer.member(called(general(tag, names[0]), loopback)), issuer)
			}
		}
	}
	for name, base := range map[string]asn1.RawValue{
		"mask-with-gap":  general(address, "\x0a\x00\x00\x00\xff\x00\xff\x00"),
		"short-network":  general(address, "\x0a\x00\x00\x00"),
		"address-as-uri": general(uri, "10.0.0.1"),
		"dot":            general(dns, "."),
	} {
		issuer := s.common.authority("issuer", rawConstraints(false, nil, []asn1.RawValue{base}))
		s.add("syntax-constraint-"+name, issuer.member(), issuer)
	}
}

// olderVersions: extensions in a certificate before version 3 do not count.
func olderVersions(s *set) {
	second := rewriting(func(b *body) { b.Version = 1 })
	issuer := s.common.authority("issuer", second)
	s.add("version-2-with-extensions", s.common.member(second))
	s.add("version-2-issuer-with-extensions", issuer.member(), issuer)
}

// random gives the source and the number of cases of a random family. RINGD_CHAINS=n makes n others of each.
func random(family uint64) (*rand.Rand, int) {
	count, err := strconv.Atoi(os.Getenv("RINGD_CHAINS"))
	if err != nil {
		count = 50
	}
	return rand.New(rand.NewPCG(family, uint64(count))), count
}

func pick[T any](source *rand.Rand, from ...T) T {
	return from[source.IntN(len(from))]
}

func some[T any](source *rand.Rand, most int, one func() T) []T {
	made := make([]T, source.IntN(most+1))
	for index := range made {
		made[index] = one()
	}
	return made
}

// below adds a case of one to three intermediate CAs and a leaf.
func (s *set) below(name string, source *rand.Rand, ofIssuer, ofLeaf func() []option) {
	chain := []*party{s.common}
	for depth := range 1 + source.IntN(3) {
		// Equal names make a certificate self-issued.
		name := fmt.Sprint("issuer ", pick(source, depth, depth, 0))
		key := withKey([]crypto.Signer{keys.intermediate, keys.other, keys.root}[depth])
		chain = slices.Insert(chain, 0, chain[0].authority(name, append(ofIssuer(), key)...))
	}
	s.add(name, slices.Insert(chain[:len(chain)-1], 0, chain[0].member(ofLeaf()...))...)
}

// randomConstraints: constraints of all kinds at several CAs, which have names themselves.
func randomConstraints(s *set) {
	source, count := random(1)
	base := func() asn1.RawValue {
		domain := pick(source, domains...)
		return pick(source, general(dns, domain), general(uri, domain), general(mail, domain),
			general(mail, mailboxes[0]), cidr(pick(source, networks...)), emptyDirectory)
	}
	name := func() asn1.RawValue {
		ip := pick(source, net.IP{10, 0, 0, 1}, net.IPv6loopback, net.IPv4(10, 0, 0, 1))
		return pick(source, general(dns, pick(source, hostNames[:9]...)), general(uri, pick(source, uris[:5]...)),
			general(mail, pick(source, mailboxes[:6]...)), general(address, string(ip)))
	}
	ofIssuer := func() []option {
		constraints := rawConstraints(source.IntN(8) == 0, append(some(source, 2, base), base()), some(source, 1, base))
		return []option{pick(source, constraints, constraints, asUsual), pick(source, called(name()), asUsual, asUsual)}
	}
	ofLeaf := func() []option { return []option{called(append(some(source, 2, name), loopback)...)} }
	for index := range count {
		s.below(fmt.Sprint("random-constraints-", index), source, ofIssuer, ofLeaf)
	}
}

// randomPolicies: policies, mappings and the three counters of RFC 5280.
func randomPolicies(s *set) {
	source, count := random(2)
	all := []asn1.ObjectIdentifier{{1, 2, 3}, {1, 2, 4}, {1, 2, 5}, {2, 5, 29, 32, 0}}
	counter := func() string { return pick(source, "\x00", "\x00", "\x01", "\x02") }
	options := func() []option {
		var asserted [][]asn1.ObjectIdentifier
		for _, policy := range all {
			if source.IntN(5) < 2 {
				asserted = append(asserted, []asn1.ObjectIdentifier{policy})
			}
		}
		mappings := some(source, 2, func() []asn1.ObjectIdentifier {
			return []asn1.ObjectIdentifier{pick(source, all[:3]...), pick(source, slices.Concat(all[:3], all[:3], all)...)}
		})
		limits := slices.DeleteFunc([]asn1.RawValue{general(0, counter()), general(1, counter())},
			func(asn1.RawValue) bool { return source.IntN(2) == 0 })
		return []option{
			extended(false, must(asn1.Marshal(asserted)), 2, 5, 29, 32),
			extended(true, sequence(limits...), 2, 5, 29, 36),
			pick(source, asUsual, extended(true, must(asn1.Marshal(mappings)), 2, 5, 29, 33)),
			pick(source, asUsual, extended(true, []byte("\x02\x01"+counter()), 2, 5, 29, 54)),
		}
	}
	for index := range count {
		s.below(fmt.Sprint("random-policies-", index), source, options, options)
	}
}

// randomDamage: one byte of one extension of a CA is changed, and the result is properly signed.
func randomDamage(s *set) {
	source, count := random(3)
	rich := altered(func(c *x509.Certificate) {
		c.MaxPathLen = 1
		c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		c.CRLDistributionPoints, c.OCSPServer = []string{"a"}, []string{"b"}
		c.Policies = []x509.OID{must(x509.OIDFromInts([]uint64{1, 2, 3}))}
		c.SubjectKeyId = []byte("id")
		// Netscape's certificate type, which Go does not read.
		c.ExtraExtensions = append(c.ExtraExtensions,
			pkix.Extension{Id: []int{2, 16, 840, 1, 113730, 1, 1}, Value: []byte{3, 2, 2, 4}})
	})
	names := called(general(dns, "a.b"), general(mail, "a@b"), general(uri, "a://b/c"), loopback, emptyDirectory)
	constraints := rawConstraints(false, []asn1.RawValue{general(dns, "com"), general(dns, "localhost")},
		[]asn1.RawValue{cidr("10.0.0.0/8"), general(mail, "a@b"), general(uri, "c")})
	damage := rewriting(func(b *body) {
		value := pick(source, b.Extensions...).Value
		at := source.IntN(len(value))
		value[at] = pick(source, value[at]+1, value[at]-1, value[at]^0x80, value[at]^0x20, byte(source.Uint32()))
	})
	for index := range count {
		issuer := s.common.authority("issuer", rich, names, constraints, damage)
		s.add(fmt.Sprint("random-damage-", index), issuer.member(), issuer)
	}
}
