package gateway

import (
	"net"
	"testing"
	"time"
)

func TestEmptiedAcceptQueueKeepsItsConnectionsAndGetsNoMore(t *testing.T) {
	l, err := loopbackConfig().Listen[0].open(t.Context(), Config{})
	must(t, err)
	defer l.Close()
	queued := dialAndSend(t, l.Addr().String(), "")
	accepted := make(chan net.Conn, 1)
	time.AfterFunc(20*time.Millisecond, func() {
		c, _ := l.Accept()
		accepted <- c
	})

	New(loopbackConfig(), nil, discardLog).emptyAcceptQueues([]net.Listener{l})

	if waiting := acceptQueueOf(l.(*net.TCPListener)).Waiting; waiting != 0 {
		t.Errorf("%d connections are still queued", waiting)
	}
	if c, err := net.DialTimeout("tcp", l.Addr().String(), 50*time.Millisecond); err == nil {
		c.Close()
		t.Error("a new connection entered the queue")
	}

	server := <-accepted
	defer server.Close()
	server.SetDeadline(time.Now().Add(10 * time.Second))
	queued.Write([]byte("x"))
	_, err = server.Read(make([]byte, 1))
	must(t, err)
}
