package apiserver

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"
)

func TestServerRejectsInvalidHost(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var server sync.WaitGroup
	server.Go(func() { Serve(t.Context(), l, nil) })
	t.Cleanup(server.Wait)

	for header, want := range map[string]string{"": "404", "Host:\r\n": "404", "Host: a_b.:1\r\n": "404", "Host: a:1:2\r\n": "400"} {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}

		io.WriteString(conn, "GET / HTTP/1.0\r\n"+header+"\r\n")
		got, err := io.ReadAll(conn)
		conn.Close()
		if !strings.HasPrefix(string(got), "HTTP/1.0 "+want) {
			t.Errorf("%q: got %.12q, %v; want %s", header, got, err, want)
		}
	}
}
