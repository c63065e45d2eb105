package gateway

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// A handler returns normally after a write has failed, so only the connection knows that the response is truncated.
func TestWriteTimeoutResetsResponseWithoutLength(t *testing.T) {
	const size = 64 << 20
	name := filepath.Join(t.TempDir(), "large")
	if err := errors.Join(os.WriteFile(name, nil, 0o600), os.Truncate(name, size)); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{"/write", "/sendfile"} {
		cfg := loopbackConfig()
		cfg.SocketTimeout = 200 * time.Millisecond
		returned := make(chan struct{})
		_, addr := start(t, cfg, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			defer close(returned)
			file, err := os.Open(name)
			if err != nil {
				t.Error(err)
				return
			}
			defer file.Close()

			w.WriteHeader(http.StatusOK)
			if path == "/write" {
				io.Copy(struct{ io.Writer }{w}, file)
				return
			}
			io.CopyN(w, file, size)
		}))

		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		c.SetDeadline(time.Now().Add(30 * time.Second))
		io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
		<-returned
		if n, err := io.Copy(io.Discard, c); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%s: received %d bytes, %v; want a reset", path, n, err)
		}
	}
}
