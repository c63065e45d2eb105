package gateway

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

// heldBody is a request body whose reads wait until released is closed.
type heldBody struct {
	io.ReadCloser
	conn     *clientConn
	released <-chan struct{}
}

func (b heldBody) Read(p []byte) (int, error) {
	if b.conn.bufferedOnly.Load() { // such a read never waits
		return 0, nil
	}
	<-b.released
	return b.ReadCloser.Read(p)
}

// respondThenCount starts its response, then reads the request body and sends its size. The query may name a status.
func respondThenCount(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	control.EnableFullDuplex()
	w.Header().Set("X-Final", "1")
	if status, err := strconv.Atoi(r.URL.RawQuery); err == nil {
		w.WriteHeader(status)
	}
	io.WriteString(w, "size ")
	control.Flush()

	size, _ := io.Copy(io.Discard, r.Body)
	fmt.Fprintln(w, size)
}

// The first read of the body would also send 100 Continue, so the test delays it until the response has reached the client.
func TestStreamedUploadSurvivesResponseBeforeFirstRead(t *testing.T) {
	scripts := gatewaytest.WriteScripts(t, map[string]string{"early.sh": "#!/bin/sh\nprintf \"Status: $QUERY_STRING\\nX-Final: 1\\n\\nsize \"\nwc -c\n"})
	cgi := "route-run = cgi:" + filepath.Join(scripts, "early.sh")
	http1 := schemeUpstream(t, "http", respondThenCount)
	h2c := schemeUpstream(t, "h2c", respondThenCount)
	const unbuffered = "route-run = donotbuffer:"

	for name, tt := range map[string]struct {
		rules   []string
		header  string
		size    int64
		chunked bool
		status  int // of the application; 0 means 200
	}{
		"CGI":             {rules: []string{cgi}, size: 200_000},
		"unbuffered CGI":  {rules: []string{unbuffered, cgi}, size: 5},
		"unbuffered":      {rules: []string{unbuffered, "route-run = proxy:" + http1}, size: 5},
		"unbuffered http": {rules: []string{unbuffered, "route-run = http:" + http1}, size: 5},
		"gRPC":            {rules: []string{"route-run = proxy:" + h2c}, header: "Content-Type: application/grpc\r\n", size: 5, chunked: true},
		"tus":             {rules: []string{"route-run = proxy:" + http1}, header: "Tus-Resumable: 1.0.0\r\n", size: 200_000},
		"large":           {rules: []string{"route-run = proxy:" + http1}, size: spool.MaxPrefetch + 1},
		"slow chunks":     {rules: []string{"route-run = proxy:" + http1}, size: 5, chunked: true},
		"CGI error":       {rules: []string{cgi}, size: 200_000, status: 409},
		"upstream error":  {rules: []string{unbuffered, "route-run = proxy:" + http1}, size: 5, status: 409},
		"Go handler":      {size: 5},
		"text of a rule":  {rules: []string{"route-run = addheader:X-Final: 1", "route-run = send:" + strings.Repeat(" ", 8<<10), cgi}, size: 5},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := loopbackConfig()
			cfg.Handlers = map[string]http.Handler{"/": http.HandlerFunc(respondThenCount)}
			site, h := newSite(t, cfg, tt.rules...)
			h.spool.ReadAheadTimeout = time.Millisecond

			responded := make(chan struct{})
			release := sync.OnceFunc(func() { close(responded) })
			defer release()
			_, addr := start(t, cfg, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body := r.Body.(*spool.Body)
				body.ReadCloser = heldBody{body.ReadCloser, r.Context().Value(connKey{}).(*clientConn), responded}
				site.ServeHTTP(w, r)
			}))

			framing := "Content-Length: " + strconv.FormatInt(tt.size, 10)
			if tt.chunked {
				framing = "Transfer-Encoding: chunked"
			}
			status := cmp.Or(tt.status, http.StatusOK)
			c := dialAndSend(t, addr, fmt.Sprintf("POST /?%d HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n%s%s\r\n\r\n", status, tt.header, framing))
			c.SetDeadline(time.Now().Add(20 * time.Second))
			responses := bufio.NewReader(c)

			interim, err := http.ReadResponse(responses, nil)
			must(t, err)
			if interim.StatusCode != http.StatusContinue || len(interim.Header) > 0 {
				t.Fatalf("the first response is %s with the headers %q, want 100 Continue without any", interim.Status, interim.Header)
			}

			final, err := http.ReadResponse(responses, nil)
			must(t, err)
			if final.StatusCode != status || final.Header.Get("X-Final") != "1" {
				t.Fatalf("the second response is %s with the headers %q, want that of the application", final.Status, final.Header)
			}
			release()

			var upload io.Writer = c
			if tt.chunked {
				upload = httputil.NewChunkedWriter(c)
			}
			_, err = io.CopyN(upload, infiniteReader{}, tt.size)
			must(t, err)
			if tt.chunked {
				io.WriteString(c, "0\r\n\r\n")
			}

			got, err := io.ReadAll(final.Body)
			if want := fmt.Sprintln("size", tt.size); strings.TrimLeft(string(got), " ") != want || err != nil {
				t.Errorf("response body = %q, %v; want %q", got, err, want)
			}
		})
	}
}

// The applications respond while the gateway waits for more of the body, and the client waits for that response.
func TestResponseStartsWhileContinuedUploadPauses(t *testing.T) {
	const pause = 100 * time.Millisecond // lets the gateway begin its next read
	scripts := gatewaytest.WriteScripts(t, map[string]string{"refuse.sh": "#!/bin/sh\nhead -c 4 >/dev/null\nsleep 0.1\nprintf 'Status: 409\\n\\nno'\n"})
	upstream := schemeUpstream(t, "http", func(w http.ResponseWriter, r *http.Request) {
		io.CopyN(io.Discard, r.Body, 4)
		time.Sleep(pause)
		respondThenCount(w, r)
	})
	site, _ := newSite(t, Config{}, "route-run = donotbuffer:", "route = ^/cgi cgi:"+filepath.Join(scripts, "refuse.sh"), "route-run = proxy:"+upstream)
	_, addr := start(t, loopbackConfig(), site)

	for _, tt := range []struct {
		path, framing, part string
		status              int
	}{
		{"/cgi", "Content-Length: 100", "part", http.StatusConflict},
		{"/proxy", "Content-Length: 100", "part", http.StatusOK},
		{"/proxy", "Transfer-Encoding: chunked", "4\r\npart\r\n", http.StatusOK},
	} {
		t.Run(tt.path[1:]+" with "+tt.framing, func(t *testing.T) {
			c := dialAndSend(t, addr, "POST "+tt.path+" HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n"+tt.framing+"\r\n\r\n")
			if got := statusOn(c); got != http.StatusContinue {
				t.Fatalf("the first status is %d, want 100", got)
			}

			io.WriteString(c, tt.part)
			final, err := http.ReadResponse(bufio.NewReader(c), nil)
			must(t, err)
			if final.StatusCode != tt.status || !final.Close {
				t.Errorf("status %d and close %t, want %d as the last response", final.StatusCode, final.Close, tt.status)
			}
		})
	}
}

func TestRefusedUploadGetsNoContinue(t *testing.T) {
	cfg := loopbackConfig()
	cfg.LimitPost = 1000
	cfg.Handlers = map[string]http.Handler{"/": http.NotFoundHandler()}
	site, _ := newSite(t, cfg, "route-run = donotbuffer:", "route = ^/private return:403",
		"route = ^/(private|app) proxy:"+schemeUpstream(t, "http", respondThenCount))
	_, addr := start(t, cfg, site)

	for _, tt := range []struct {
		path         string
		size, status int
	}{
		{"/private", 1000, http.StatusForbidden},
		{"/app", 1001, http.StatusRequestEntityTooLarge},
		{"/handler", 1000, http.StatusNotFound},
	} {
		request := fmt.Sprintf("PUT %s HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", tt.path, tt.size)
		if got := statusOn(dialAndSend(t, addr, request)); got != tt.status {
			t.Errorf("%s: the first status is %d, want %d", tt.path, got, tt.status)
		}
	}
}

// An HTTP/1.0 client would take 100 Continue for the final response (RFC 9110, section 15.2).
func TestContinueIsSentOnceAndNotToHTTP10(t *testing.T) {
	upstream := schemeUpstream(t, "http", respondThenCount)
	site, _ := newSite(t, Config{}, "route = ^/streamed donotbuffer:", "route-run = proxy:"+upstream)
	_, addr := start(t, loopbackConfig(), site)

	for version, want := range map[string]int{"1.0": 0, "1.1": 1} {
		for _, path := range []string{"/streamed", "/buffered"} {
			got := rawRequestEOF(t, addr, "PUT "+path+" HTTP/"+version+
				"\r\nHost: a\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\nabc")
			if strings.Count(got, "100 Continue") != want || !strings.Contains(got, "3\n") {
				t.Errorf("%s over HTTP/%s: got %q, want the size after %d interim responses", path, version, got, want)
			}
		}
	}
}
