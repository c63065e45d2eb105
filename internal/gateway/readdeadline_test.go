package gateway

import (
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// deadlineCounter is a connection that counts calls to SetReadDeadline.
type deadlineCounter struct {
	net.Conn
	set int
}

func (c *deadlineCounter) SetReadDeadline(t time.Time) error {
	c.set++
	return c.Conn.SetReadDeadline(t)
}

// idleConn returns a clientConn whose peer sends nothing, together with its counter and the peer.
func idleConn(t *testing.T) (*clientConn, *deadlineCounter, net.Conn) {
	ours, theirs := net.Pipe()
	t.Cleanup(func() { ours.Close(); theirs.Close() })
	below := &deadlineCounter{Conn: ours}
	return &clientConn{Conn: below}, below, theirs
}

// timeUntilTimeout reads from c and returns how long the read took to time out.
func timeUntilTimeout(t *testing.T, c *clientConn) time.Duration {
	t.Helper()
	start := time.Now()
	if n, err := c.Read(make([]byte, 1)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("Read = %d, %v; want a timeout", n, err)
	}
	return time.Since(start)
}

// A read times out at the most recently requested deadline, regardless of earlier ones.
func TestLazyReadDeadlineUsesLatestDeadline(t *testing.T) {
	const never = -1 // no deadline
	for name, deadlines := range map[string][]time.Duration{
		"one":                        {5 * time.Second},
		"a later one":                {time.Second, 5 * time.Second},
		"an earlier one":             {time.Minute, 5 * time.Second},
		"none in between":            {time.Minute, never, 5 * time.Second},
		"earlier, then later":        {time.Minute, time.Second, 5 * time.Second},
		"past, then later":           {0, 5 * time.Second},
		"past, none, later":          {0, never, 5 * time.Second},
		"past, none, earlier":        {time.Minute, 0, never, 2 * time.Second, 5 * time.Second},
		"past, none, later, earlier": {0, never, time.Minute, 5 * time.Second},
		"later than all":             {0, never, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _, _ := idleConn(t)
				for _, d := range deadlines {
					at := time.Now().Add(d)
					if d == never {
						at = time.Time{}
					}
					if err := c.SetReadDeadline(at); err != nil {
						t.Fatal(err)
					}
				}

				if got, want := timeUntilTimeout(t, c), deadlines[len(deadlines)-1]; got != want {
					t.Errorf("read timed out after %v, want %v", got, want)
				}
			})
		})
	}
}

// Setting a deadline in the past interrupts a blocked read, which net/http relies on. A read without a deadline never
// times out.
func TestLazyReadDeadlineInterruptsBlockedRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, theirs := idleConn(t)
		for range 100 {
			c.SetReadDeadline(time.Now().Add(time.Second))
			c.SetReadDeadline(time.Time{})
			ended := make(chan error)
			go func() {
				_, err := c.Read(make([]byte, 1))
				ended <- err
			}()

			time.Sleep(time.Hour)
			select {
			case err := <-ended:
				t.Fatalf("Read = %v without a deadline", err)
			default:
			}

			c.SetReadDeadline(time.Unix(1, 0))
			if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("Read = %v", err)
			}
		}

		c.SetReadDeadline(time.Time{})
		go theirs.Write([]byte("x"))
		if n, err := c.Read(make([]byte, 1)); n != 1 || err != nil {
			t.Errorf("Read = %d, %v; want a byte", n, err)
		}
	})
}

// The six deadlines that net/http sets per request cause only two updates on the connection.
func TestLazyReadDeadlineSkipsMostUpdates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, below, _ := idleConn(t)
		for i := range 100 {
			c.SetReadDeadline(time.Now().Add(time.Minute)) // idle
			c.SetReadDeadline(time.Time{})
			c.SetReadDeadline(time.Now().Add(5 * time.Second)) // request headers
			c.SetReadDeadline(time.Time{})
			c.SetReadDeadline(time.Unix(1, 0)) // interrupts the background read
			c.SetReadDeadline(time.Time{})
			if i == 0 {
				below.set = 0
			}
		}

		if below.set != 2*99 {
			t.Errorf("%d deadlines were set for 99 requests, want 198", below.set)
		}
	})
}
