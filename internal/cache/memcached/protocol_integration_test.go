//go:build integration

package memcached

import (
	"context"
	"io"
	"net"
	"os/exec"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

func TestRepliesMatchRealMemcached(t *testing.T) {
	for _, tt := range transcripts {
		t.Run(tt.name, func(t *testing.T) {
			// Each transcript gets a new memcached, because flush_all does not reset its uniques.
			program, realAddr := testenv.RequireProgram(t, "memcached"), testenv.FreeAddr(t)
			testservers.Run(t, exec.Command(program, "-u", "nobody", "-l", realAddr, "-U", "0", "-t", "1"), func() bool {
				c, err := net.Dial("tcp", realAddr)
				if err == nil {
					c.Close()
				}
				return err == nil
			})

			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- newServer(newMemoryStore(10)).Serve(ctx, l) }()
			defer func() { cancel(); <-done }()

			if got, want := exchange(t, l.Addr().String(), crlf(tt.input)), exchange(t, realAddr, crlf(tt.input)); got != want {
				t.Errorf("replies are %q, and memcached's %q", got, want)
			}
		})
	}
}

// exchange sends the input on a new connection and returns everything that the server sends until it closes.
func exchange(t *testing.T, addr, input string) string {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(c, input+"quit\r\n"); err != nil {
		t.Fatal(err)
	}

	replies, err := io.ReadAll(c)
	if err != nil {
		t.Fatal(err)
	}
	return string(replies)
}
