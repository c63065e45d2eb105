package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/router"
)

// tunnel relays a connection that was upgraded to another protocol, such as WebSocket. It copies data in both
// directions until either side closes or the gateway shuts down. When it returns, both connections are closed and its
// goroutine has exited.
func (p *Proxy) tunnel(r *router.Request, rt *roundTrip, resp *http.Response) error {
	if upgradeProtocol(http.Header{"Connection": resp.Header["Connection"], "Upgrade": resp.Header["Upgrade"]}) == "" {
		return relay.UpstreamError(r.Context(), rt.to.String(), fmt.Errorf("101 response has no Upgrade header"))
	}

	if rt.sent != nil { // sendBody and the tunnel must not both read from the client
		select {
		case err := <-rt.sent:
			rt.sent <- err // put it back, because close waits for it
		case <-time.After(time.Second):
			return relay.UpstreamError(r.Context(), rt.to.String(), errors.New("101 response arrived before the request body was sent"))
		}
	}

	client, buf, err := r.Hijack(http.StatusSwitchingProtocols)
	if err != nil {
		return relay.UpstreamError(r.Context(), rt.to.String(), fmt.Errorf("hijack client connection for protocol upgrade: %w", err))
	}
	defer client.Close()

	stopCloseOnCancel := context.AfterFunc(r.Context(), func() { client.Close() }) // also unblocks a write to a client that is not reading
	defer stopCloseOnCancel()
	backend := rt.conn.Conn
	rt.conn.timeout = 0 // request timeouts do not apply to a tunnel
	if rt.stopCloseOnCancel() {
		r.SetTimeout(0)
		rt.closeOnCancel(r.Context())
	}

	backend.SetDeadline(time.Time{})
	client.SetDeadline(time.Time{})

	resp.Body = nil
	header := fmt.Appendf(nil, "HTTP/1.1 101 %s\r\n", httpmsg.SanitizeValue(reasonPhrase(resp)))
	for name, lines := range resp.Header {
		for _, line := range lines {
			header = httpmsg.AppendHeader(header, name, line)
		}
	}

	if _, err := client.Write(append(header, "\r\n"...)); err != nil {
		return nil
	}

	if strings.EqualFold(resp.Header.Get("Upgrade"), "websocket") {
		stopCloseOnCancel() // relayWebSocket sends close frames first
		rt.stopCloseOnCancel()
		p.webSockets.run(r.Context(), rt.to.String(), func(ctx context.Context) { relayWebSocket(ctx, client, backend, buf, rt.in) })
		return nil
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		io.Copy(backend, buf) // when either side closes, close both
		backend.Close()
		client.Close()
	}()

	io.Copy(client, rt.in) // starts with the bytes that were buffered with the headers
	backend.Close()
	client.Close()
	<-done
	return nil
}
