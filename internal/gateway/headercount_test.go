package gateway

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestNumberOfHeadersIsLimitedOnlyByConfiguration(t *testing.T) {
	certificate := writeHTTPTestCertificate(t)
	const addr = "127.0.0.1:0"

	for _, tt := range []struct {
		protocol, name  string
		maxVars, fields int
		want            string
	}{
		{"HTTP/1", "X", 1000, 600, "200"},
		{"HTTP/1", "X", 1000, 1000, "200"},
		{"HTTP/1", "X", 1000, 1001, "431"},
		{"HTTP/1", "X", 0, 600, "431"},
		{"uwsgi", "X", 1000, 600, "200"},
		{"HTTP/2", "X", 1000, 600, "200"},
		{"HTTP/2", "X", 1000, 1001, "431"},
		{"HTTP/2", "Cookie", 0, 600, "200"},
		{"HTTP/2", "Cookie", 100, 600, "200"}, // the fields form one header
		{"HTTP/2", "Cookie", 0, 2000, "431"},  // each field adds 32 bytes to the size of the headers
	} {
		t.Run(fmt.Sprintf("%s with %d %s and max-vars %d", tt.protocol, tt.fields, tt.name, tt.maxVars), func(t *testing.T) {
			cfg := Config{MaxVars: tt.maxVars}
			cfg.Listen = []ListenerConfig{{Addr: addr}, {Addr: addr, TLS: &certificate}, {Addr: addr, Protocol: ProtocolUWSGI}}
			g, _ := start(t, cfg, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if got := strings.Count(fmt.Sprint(r.Header), "a=b"); got != tt.fields {
					t.Errorf("the handler received %d fields", got)
				}
			}))

			var got string
			switch tt.protocol {
			case "HTTP/1":
				request := "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat(tt.name+": a=b\r\n", tt.fields) + "\r\n"
				got = strconv.Itoa(statusOn(dialAndSend(t, g.Addrs()[0].String(), request)))
			case "HTTP/2":
				header := slices.Repeat([]string{tt.name, "a=b"}, tt.fields)
				got = sendRawHTTP2(t, g.Addrs()[1].String(), entryRequest{"GET", "/", "a", header})
			case "uwsgi":
				vars := []string{"REQUEST_METHOD=GET", "REQUEST_URI=/"}
				for i := range tt.fields {
					vars = append(vars, fmt.Sprintf("HTTP_%s%d=a=b", tt.name, i))
				}
				got = strconv.Itoa(statusOn(dialAndSend(t, g.Addrs()[2].String(), uwsgiPacket(0, 0, "", vars...))))
			}

			if got != tt.want {
				t.Errorf("status %s, want %s", got, tt.want)
			}
		})
	}
}
