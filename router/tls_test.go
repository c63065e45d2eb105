package router

import (
	"crypto/x509/pkix"
	"encoding/asn1"
	"strings"
	"testing"
)

func TestOneLineName(t *testing.T) {
	name := pkix.RDNSequence{
		{{Type: asn1.ObjectIdentifier{2, 5, 4, 6}, Value: "DE"}},
		{{Type: asn1.ObjectIdentifier{2, 5, 4, 10}, Value: "A/B=+"}, {Type: asn1.ObjectIdentifier{1, 2, 3}, Value: "x\x00y"}},
		{{Type: asn1.ObjectIdentifier{2, 5, 4, 3}, Value: "Zoë /CN=admin"}},
	}

	der, err := asn1.Marshal(name)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := oneLineName(der), `/C=DE/1.2.3=x\x00y+O=A\/B=\+/CN=Zo\xC3\xAB \/CN=admin`; got != want {
		t.Errorf("oneLineName = %s, want %s", got, want)
	}
	if got := oneLineName(der[:10]); got != "" {
		t.Errorf("oneLineName of half a name = %q, want nothing", got)
	}
}

func FuzzOneLineName(f *testing.F) {
	f.Add([]byte{0x30, 0x0d, 0x31, 0x0b, 0x30, 0x09, 0x06, 0x03, 0x55, 0x04, 0x03, 0x0c, 0x02, 'm', 'e'})
	f.Fuzz(func(t *testing.T, der []byte) {
		if got := oneLineName(der); strings.ContainsFunc(got, func(c rune) bool { return c < ' ' || c > '~' }) {
			t.Errorf("oneLineName(%x) = %q", der, got)
		}
	})
}
