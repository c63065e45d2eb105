package gateway

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"
)

// Covers the header formats of HAProxy's specification, and invalid headers.
func TestParseProxyHeader(t *testing.T) {
	second := func(command, family byte, rest string) string {
		return string(proxyV2Signature) + string([]byte{command, family, 0, byte(len(rest))}) + rest
	}
	four, six := "\xc0\x00\x02\x07\x0a\x00\x00\x01\x00\x4d\x00\x50", " \x01\x0d\xb8"+strings.Repeat("\x00", 11)+"\x07"+strings.Repeat("\x00", 16)+"\x00\x4d\x00\x50"
	for data, want := range map[string]string{
		"PROXY TCP4 192.0.2.7 10.0.0.1 77 80\r\n":     "192.0.2.7:77",
		"PROXY TCP6 2001:db8::7 ::1 77 80\r\n":        "[2001:db8::7]:77",
		"PROXY UNKNOWN\r\n":                           "no address",
		"PROXY UNKNOWN ffff:: ffff:: 65535 65535\r\n": "no address",
		second(0x21, 0x11, four):                      "192.0.2.7:77",
		second(0x21, 0x21, six):                       "[2001:db8::7]:77",
		second(0x21, 0x11, four+"\x04\x00\x01x"):      "192.0.2.7:77",
		second(0x20, 0x00, ""):                        "no address",
		second(0x21, 0x31, strings.Repeat("x", 216)):  "no address",
		second(0x21, 0x11, four[:11]):                 "refused",
		second(0x22, 0x11, four):                      "refused",
		"GET / HTTP/1.1\r\n":                          "refused",
		"PROXY TCP4 2001:db8::7 ::1 77 80\r\n":        "refused",
		"PROXY TCP4 192.0.2.7 10.0.0.1 77777 80\r\n":  "refused",
		"PROXY TCP6 fe80::1%eth0 ::1 77 80\r\n":       "refused",
		"PROXY TCP4 192.0.2.7\r\n":                    "refused",
		"PROXY " + strings.Repeat("x", 110):           "refused",
	} {
		for n := range len(data) {
			if client, size, err := parseProxyHeader([]byte(data[:n])); want != "refused" && (size != 0 || err != nil) {
				t.Errorf("parseProxyHeader(%q) = %v, %d, %v; want size 0 for an incomplete header", data[:n], client, size, err)
			}
		}
		client, size, err := parseProxyHeader([]byte(data + "GET"))
		got := client.String()
		switch {
		case err != nil:
			got = "refused"
		case size != len(data):
			t.Errorf("parseProxyHeader(%q) ends at %d", data, size)
		case !client.IsValid():
			got = "no address"
		}
		if got != want {
			t.Errorf("parseProxyHeader(%q) = %s, want %s", data, got, want)
		}
	}
}

func FuzzParseProxyHeader(f *testing.F) {
	f.Add([]byte("PROXY TCP4 192.0.2.7 10.0.0.1 77 80\r\nGET"))
	f.Add(append(bytes.Clone(proxyV2Signature), "\x21\x11\x00\x0c\xc0\x00\x02\x07\x0a\x00\x00\x01\x00\x4d\x00\x50"...))
	f.Fuzz(func(t *testing.T, data []byte) {
		client, size, err := parseProxyHeader(data)
		if size < 0 || size > len(data) || size > maxProxyHeaderBytes || (size == 0 || err != nil) && client != (netip.AddrPort{}) {
			t.Errorf("parseProxyHeader(%q) = %v, %d, %v", data, client, size, err)
		}
	})
}
