package conformance

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"net"
	"net/http/httputil"
	"net/textproto"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	waitTimeout      = 30 * time.Second       // limit for server startup, each response, and expected log lines and files
	trailingDataWait = 250 * time.Millisecond // how long to wait for unexpected bytes after a complete response
)

// response is an HTTP response as received, without decoding.
type response struct {
	status string // the status line, or "none" or "headerless" if there is none
	header textproto.MIMEHeader
	body   []byte
	err    error
}

// roundTrip sends a request on a new connection and reads until the server stops sending.
func roundTrip(addr string, q *caseRequest, expand *strings.Replacer) *response {
	conn, err := net.DialTimeout("tcp", addr, waitTimeout)
	if err != nil {
		return &response{err: err}
	}
	defer conn.Close()

	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for _, p := range q.parts {
			time.Sleep(p.pause)
			if _, err := io.WriteString(conn, expand.Replace(p.data)); err != nil {
				return // the server responded without reading the whole request
			}
		}
	}()

	r, raw := &response{}, []byte(nil)
	conn.SetReadDeadline(time.Now().Add(waitTimeout))
	for buf := make([]byte, 64<<10); ; {
		n, err := conn.Read(buf)
		raw = append(raw, buf[:n]...)
		complete := r.parse(raw, strings.HasPrefix(q.parts[0].data, "HEAD "))
		if err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !complete {
				r.err = err
			}
			conn.Close()
			<-sent
			return r
		}

		if complete {
			<-sent
			conn.(*net.TCPConn).CloseWrite() // makes a keep-alive server close the connection
			conn.SetReadDeadline(time.Now().Add(trailingDataWait))
		}
	}
}

// parse parses the bytes received so far and reports whether they form a complete response.
func (r *response) parse(raw []byte, head bool) (complete bool) {
	for strings.HasPrefix(string(raw), "HTTP/1.1 100 ") {
		_, rest, ok := bytes.Cut(raw, []byte("\r\n\r\n"))
		if !ok {
			return false
		}
		raw = rest
	}

	*r = response{status: "none", header: textproto.MIMEHeader{}, body: raw}
	if len(raw) == 0 {
		return false
	}
	lines, body, ok := strings.Cut(string(raw), "\r\n\r\n")
	if !ok || !strings.HasPrefix(lines, "HTTP/") {
		r.status = "headerless"
		return false
	}

	r.body = []byte(body)
	var fields string
	r.status, fields, _ = strings.Cut(lines, "\r\n")
	for line := range strings.SplitSeq(fields, "\r\n") {
		name, value, _ := strings.Cut(line, ":")
		r.header.Add(name, strings.TrimSpace(value))
	}

	switch length := r.header.Get("Content-Length"); {
	case head || strings.Contains(r.status, " 304") || strings.Contains(r.status, " 204"):
		return true
	case r.chunked():
		_, err := r.decodedBody(false, false)
		return err == nil
	case length != "":
		n, err := strconv.Atoi(length)
		return err == nil && len(r.body) >= n
	}
	return false
}

func (r *response) chunked() bool {
	return strings.EqualFold(r.header.Get("Transfer-Encoding"), "chunked")
}

// decodedBody returns the body with chunked encoding removed, unless raw is set, and decompressed if unzip is set.
func (r *response) decodedBody(raw, unzip bool) ([]byte, error) {
	body := io.Reader(bytes.NewReader(r.body))
	if r.chunked() && !raw {
		body = httputil.NewChunkedReader(bufio.NewReader(body))
	}
	if unzip {
		unzipped, err := gzip.NewReader(body)
		if err != nil {
			return nil, err
		}
		body = unzipped
	}
	return io.ReadAll(body)
}
