package gateway

import (
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// counting counts how often a deadline is set for good.
type counting struct {
	net.Conn
	set int
}

func (c *counting) SetReadDeadline(t time.Time) error {
	c.set++
	return c.Conn.SetReadDeadline(t)
}

// waiter is a connection to which nobody writes.
func waiter(t *testing.T) (*conn, *counting, net.Conn) {
	ours, theirs := net.Pipe()
	t.Cleanup(func() { ours.Close(); theirs.Close() })
	below := &counting{Conn: ours}
	return &conn{Conn: below}, below, theirs
}

// waits reads, and says how long that took until the deadline passed.
func waits(t *testing.T, c *conn) time.Duration {
	t.Helper()
	began := time.Now()
	if n, err := c.Read(make([]byte, 1)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("Read = %d, %v; want that the deadline has passed", n, err)
	}
	return time.Since(began)
}

// A read ends at the deadline that was asked for last, whatever was asked for before and however the two compare.
func TestPatience(t *testing.T) {
	const never = -1 // no deadline
	for name, deadlines := range map[string][]time.Duration{
		"one":                 {5 * time.Second},
		"a later one":         {time.Second, 5 * time.Second},
		"a nearer one":        {time.Minute, 5 * time.Second},
		"none in between":     {time.Minute, never, 5 * time.Second},
		"nearer, then later":  {time.Minute, time.Second, 5 * time.Second},
		"past, then later":    {0, 5 * time.Second},
		"past, none, later":   {0, never, 5 * time.Second},
		"past, none, nearer":  {time.Minute, 0, never, 2 * time.Second, 5 * time.Second},
		"past, none, at last": {0, never, time.Minute, 5 * time.Second},
		"later than all":      {0, never, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _, _ := waiter(t)
				for _, d := range deadlines {
					at := time.Now().Add(d)
					if d == never {
						at = time.Time{}
					}
					if err := c.SetReadDeadline(at); err != nil {
						t.Fatal(err)
					}
				}
				if got, want := waits(t, c), deadlines[len(deadlines)-1]; got != want {
					t.Errorf("a read ends after %v, want %v", got, want)
				}
			})
		})
	}
}

// A read that waits already is ended by a deadline that has passed, as net/http does it, and nothing else ends one without a
// deadline.
func TestPatienceWhileReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, theirs := waiter(t)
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

// What net/http sets for a request costs two deadlines of the connection, not six.
func TestPatienceIsCheap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, below, _ := waiter(t)
		for i := range 100 {
			c.SetReadDeadline(time.Now().Add(time.Minute)) // idle
			c.SetReadDeadline(time.Time{})
			c.SetReadDeadline(time.Now().Add(5 * time.Second)) // the head
			c.SetReadDeadline(time.Time{})
			c.SetReadDeadline(time.Unix(1, 0)) // the read beside the handler ends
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
