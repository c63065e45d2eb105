package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/router"
)

// tunnel goes on in another protocol, such as WebSocket: what either end sends, the other gets, until one of
// them closes or the gateway stops. It returns when both connections are closed and nothing runs for them.
func tunnel(r *router.Request, d *dialogue, resp *http.Response) error {
	if upgradeOf(http.Header{"Connection": resp.Header["Connection"], "Upgrade": resp.Header["Upgrade"]}) == "" {
		return relay.UpstreamError(r.Context(), d.addr, fmt.Errorf("it answers 101 without an Upgrade"))
	}
	if d.sent != nil { // two would read the client's connection
		select {
		case err := <-d.sent:
			d.sent <- err // close waits for it
		case <-time.After(time.Second):
			return relay.UpstreamError(r.Context(), d.addr, errors.New("it answers 101 before it has the request's body"))
		}
	}
	client, buf, err := r.Hijack(http.StatusSwitchingProtocols)
	if err != nil {
		return relay.UpstreamError(r.Context(), d.addr, fmt.Errorf("it answers 101, and the client's connection cannot go on: %w", err))
	}
	defer client.Close()
	defer context.AfterFunc(r.Context(), func() { client.Close() })() // also where it does not read
	backend := d.conn.Conn
	d.conn.timeout = 0 // the deadlines of requests are over
	if d.stop() {
		r.Deadline(0)
		d.watch(r.Context())
	}
	backend.SetDeadline(time.Time{})
	client.SetDeadline(time.Time{})

	resp.Body = nil
	head := fmt.Appendf(nil, "HTTP/1.1 101 %s\r\n", httpmsg.SanitizeValue(phrase(resp)))
	for name, lines := range resp.Header {
		for _, line := range lines {
			head = httpmsg.AppendHeader(head, name, line)
		}
	}
	if _, err := client.Write(append(head, "\r\n"...)); err != nil {
		return nil
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		io.Copy(backend, buf) // an end of either connection ends both
		backend.Close()
		client.Close()
	}()
	io.Copy(client, d.in) // what the backend has sent with its head first
	backend.Close()
	client.Close()
	<-done
	return nil
}
