package gateway

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pires/go-proxyproto"
)

// Covers the header formats of HAProxy's specification, and invalid headers.
func TestParseProxyHeader(t *testing.T) {
	second := func(command, family byte, rest string) string {
		return string(proxyproto.SIGV2) + string([]byte{command, family, 0, byte(len(rest))}) + rest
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
		client, rest := readProxied([]byte(data + "GET"))
		switch {
		case rest == "":
			client = "refused"
		case rest != "GET":
			t.Errorf("after the header %q, read %q", data, rest)
		}

		if client != want {
			t.Errorf("header %q: client %s, want %s", data, client, want)
		}
	}
}

// readProxied sends data through a proxyProtoConn. It returns the client address and the bytes that follow the header.
func readProxied(data []byte) (client, rest string) {
	proxy, server := net.Pipe()
	defer server.Close()
	go io.Copy(io.Discard, proxy)
	go func() {
		proxy.Write(data)
		proxy.Close()
	}()

	c := &proxyProtoConn{Conn: server, timeout: time.Minute}
	b, _ := io.ReadAll(c)
	if c.RemoteAddr() == server.RemoteAddr() {
		return "no address", string(b)
	}
	return c.RemoteAddr().String(), string(b)
}

func FuzzParseProxyHeader(f *testing.F) {
	f.Add([]byte("PROXY TCP4 192.0.2.7 10.0.0.1 77 80\r\nGET"))
	f.Add(append(bytes.Clone(proxyproto.SIGV2), "\x21\x11\x00\x0c\xc0\x00\x02\x07\x0a\x00\x00\x01\x00\x4d\x00\x50"...))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, rest := readProxied(data); rest != "" && (len(rest) >= len(data) || !bytes.HasSuffix(data, []byte(rest))) {
			t.Errorf("input %q gives the request %q", data, rest)
		}
	})
}
