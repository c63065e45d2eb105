//go:build integration

package gateway

import (
	"strings"
	"testing"
)

// nginx can forward the same requests over SCGI and FastCGI.
func TestSCGIAndFastCGIListenersBehindNginx(t *testing.T) {
	for wire, name := range map[Protocol]string{ProtocolSCGI: "scgi", ProtocolFastCGI: "fastcgi"} {
		t.Run(name, func(t *testing.T) {
			tcp, socket := startProtocolGateway(t, wire)
			front := startNginx(t, strings.ReplaceAll(nginxParams, "uwsgi_param", name+"_param")+
				"location /tcp { "+name+"_pass "+tcp+"; }\n"+
				"location /unix { "+name+"_pass unix:"+socket+"; "+name+"_request_buffering off; "+name+"_buffering off; }\n")
			checkForwardedRequests(t, "http://"+front)

			for range 200 { // repeated, because a lost end of the response is intermittent
				if status, body := fetch(t, "POST", "http://"+front+"/tcp", strings.NewReader("abc")); status != "200 Echoed" || !strings.Contains(body, `body 3 "abc"`) {
					t.Fatalf("repeated request: %s %q", status, body)
				}
			}
			if got := rawRequest(t, "tcp", tcp, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); !strings.Contains(got, "This address expects the protocol "+name+"\n") {
				t.Errorf("HTTP client got %q", got)
			}
		})
	}
}
