package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"
)

const (
	uploadRoundTrip   = 100 * time.Millisecond
	distantUploadSize = 30_000_000
)

// cohortTLSProxy is one node that serves HTTPS.
func cohortTLSProxy(upstream string) server {
	return func(e *env) ([]string, error) {
		e.cohortTLS = true
		return cohortGateway(1, "http-to = "+upstream)(e)
	}
}

// distantUpload measures the MB/s of one HTTP/2 upload through a proxy, on an established connection with uploadRoundTrip.
func distantUpload(proxy func(upstream string) server) setup {
	return func(e *env) (measureFunc, error) {
		if err := writeCertificate(e); err != nil {
			return nil, err
		}

		upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			size, _ := io.Copy(io.Discard, r.Body) // the client checks the size
			fmt.Fprint(w, size)
		}))
		e.onClose(upstream.Close)
		addrs, err := proxy(upstream.Listener.Addr().String())(e)
		if err != nil {
			return nil, err
		}

		transport := &http.Transport{DialContext: dialDelayed, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, Protocols: new(http.Protocols)}
		transport.Protocols.SetHTTP2(true)
		e.onClose(transport.CloseIdleConnections)

		body := make([]byte, distantUploadSize)
		measure := func(time.Duration) (float64, error) {
			started := time.Now()
			err := postBody(e.ctx, transport, addrs[0], body)
			return distantUploadSize / 1e6 / time.Since(started).Seconds(), err
		}
		return measure, e.await(func(ctx context.Context) error { return postBody(ctx, transport, addrs[0], nil) })
	}
}

// postBody sends body, and checks that the response states its size.
func postBody(ctx context.Context, transport http.RoundTripper, addr string, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	size, err := io.ReadAll(resp.Body)
	if err == nil && string(size) != fmt.Sprint(len(body)) {
		return fmt.Errorf("%s responded with status %d and %q, want %d", addr, resp.StatusCode, size, len(body))
	}
	return err
}

// delayedConn delays each write by uploadRoundTrip without blocking the writer. Unlike netem, it needs no privileges or kernel
// module. The delay applies to the flow control of HTTP/2, but not to that of TCP.
type delayedConn struct {
	net.Conn
	queue  chan delayedWrite
	closed <-chan struct{}
	stop   context.CancelFunc
	sender sync.WaitGroup
}

type delayedWrite struct {
	due  time.Time
	data []byte
}

func dialDelayed(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}

	open, stop := context.WithCancel(context.WithoutCancel(ctx))
	c := &delayedConn{Conn: conn, queue: make(chan delayedWrite, 4096), closed: open.Done(), stop: stop}
	c.sender.Go(c.send)
	return c, nil
}

func (c *delayedConn) send() {
	for {
		select {
		case w := <-c.queue:
			time.Sleep(time.Until(w.due))
			_, _ = c.Conn.Write(w.data) // Read reports a broken connection
		case <-c.closed:
			return
		}
	}
}

func (c *delayedConn) Write(p []byte) (int, error) {
	select {
	case c.queue <- delayedWrite{due: time.Now().Add(uploadRoundTrip), data: bytes.Clone(p)}:
		return len(p), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *delayedConn) Close() error {
	defer c.sender.Wait()
	c.stop()
	return c.Conn.Close()
}
