package guardian

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// ticketFrameType is the first byte of a release ticket request. It is the only request that the cluster port accepts
// without TLS, because a guardian has no certificate.
//
//	request: 'T' | length (2 bytes, big endian) | ticket
//	reply:   length (2 bytes, big endian) | text
const (
	ticketFrameType     = 'T'
	ticketApplied       = "A" // the reply that confirms the release; see legion.TicketApplied
	ticketRetryInterval = 100 * time.Millisecond
	ticketReplyTimeout  = 3 * time.Second // a voter may need this long to commit the release
)

// TicketProcessName is the command name of a guardian that has nothing left to do but send the release ticket.
const TicketProcessName = "cohort-ticket"

// broadcastTicket sends the release ticket to all voters, and retries until one replies that it was applied or ctx is
// canceled. A ticket that was sent only once could be lost during a raft election.
func broadcastTicket(ctx context.Context, voters []string, ticket []byte) (applied bool) {
	ctx, done := context.WithCancel(ctx)
	defer done()
	acks := make(chan struct{}, len(voters))
	var wg sync.WaitGroup
	for _, addr := range voters {
		wg.Go(func() {
			for ctx.Err() == nil {
				if reply, err := sendTicket(ctx, addr, ticket); err == nil && reply == ticketApplied {
					acks <- struct{}{}
					done()
					return
				}
				select {
				case <-ctx.Done():
				case <-time.After(ticketRetryInterval):
				}
			}
		})
	}

	wg.Wait()
	return len(acks) > 0
}

// sendTicket sends the release ticket to one voter and returns its reply.
func sendTicket(ctx context.Context, addr string, ticket []byte) (reply string, err error) {
	ctx, cancel := context.WithTimeout(ctx, ticketReplyTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if _, err := conn.Write(encodeTicketFrame(ticket)); err != nil {
		return "", fmt.Errorf("send ticket: %w", errors.Join(err, ctx.Err()))
	}

	var header [2]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		return "", fmt.Errorf("read ticket reply: %w", errors.Join(err, ctx.Err()))
	}

	text := make([]byte, binary.BigEndian.Uint16(header[:]))
	if _, err := io.ReadFull(conn, text); err != nil {
		return "", fmt.Errorf("read ticket reply: %w", errors.Join(err, ctx.Err()))
	}
	return string(text), nil
}

func encodeTicketFrame(ticket []byte) []byte {
	frame := binary.BigEndian.AppendUint16([]byte{ticketFrameType}, uint16(len(ticket)))
	return append(frame, ticket...)
}
