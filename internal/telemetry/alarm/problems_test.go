package alarm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/hosttest"
	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
	"github.com/cohortd/cohort/internal/testenv"
)

var (
	begins = host.Event{Kind: "health-problem", Problem: "p", Text: "begins"}
	clears = host.Event{Kind: "health-cleared", Problem: "p", Text: "clears", Clears: []string{"health-problem"}}
)

// trio is the Managers of the nodes n0, n1 and n2, which have the same alarm.
type trio struct {
	t     *testing.T
	nodes [3]*Manager
	stop  [3]func()
	send  [3]func(context.Context) error // if it is set, it precedes each delivery and may fail it
	sent  syncBuffer
}

func runTrio(t *testing.T, f func(*trio)) {
	synctest.Test(t, func(t *testing.T) {
		c := &trio{t: t}
		var wg sync.WaitGroup
		for i, node := range hosttest.New("n0", "n1", "n2") {
			send := func(ctx context.Context, e report.Event) (err error) {
				if c.send[i] != nil {
					err = c.send[i](ctx)
				}
				if err == nil {
					fmt.Fprintf(&c.sent, "n%d:%s ", i, e.Text)
				}
				return err
			}

			spec := Spec{Name: "ops", Events: ErrorKinds(), newSender: func(senderDeps) sendFunc { return send }}
			c.nodes[i] = New(Config{Alarms: []Spec{spec}, Freq: time.Hour}, Deps{Log: slog.New(slog.DiscardHandler), Upgrading: func() bool { return false }})
			c.nodes[i].Register(node.Host)
			ctx, stop := context.WithCancel(t.Context())
			c.stop[i] = stop
			wg.Go(func() { _ = c.nodes[i].Run(ctx, func() {}) })
		}
		t.Cleanup(wg.Wait)
		f(c)
	})
}

// publish passes e to the given nodes, and then waits.
func (t *trio) publish(e host.Event, wait time.Duration, nodes ...int) {
	for _, i := range nodes {
		t.nodes[i].HandleEvent(e)
	}
	time.Sleep(wait)
}

func (t *trio) want(want string) {
	t.t.Helper()
	if got := strings.TrimSpace(t.sent.String()); got != want {
		t.t.Errorf("sent %q, want %q", got, want)
	}
}

func TestProblemIsSentOnceWhateverTheOrderOfDetection(t *testing.T) {
	for gap := time.Duration(0); gap < 3*time.Second; gap += 250 * time.Millisecond {
		runTrio(t, func(c *trio) {
			for i := range c.send {
				c.send[i] = func(context.Context) error { time.Sleep(4 * time.Second); return nil }
			}

			for _, e := range []host.Event{begins, clears} {
				c.publish(e, gap, 2)
				c.publish(e, gap, 1)
				c.publish(e, time.Second, 0)
			}

			time.Sleep(time.Minute)
			if got := c.sent.String(); strings.Count(got, "begins") != 1 || strings.Count(got, "clears") != 1 || !strings.HasSuffix(got, "clears ") {
				c.t.Errorf("gap %v: sent %q, want one message of each kind, in order", gap, got)
			}
		})
	}
}

func TestEarlierDeliveryDoesNotSuppressRecurrence(t *testing.T) {
	runTrio(t, func(c *trio) {
		c.publish(begins, 5*time.Second, 0, 1)
		c.publish(clears, 5*time.Second, 1) // n0 still sees the problem
		c.publish(begins, 5*time.Second, 1)
		c.publish(clears, 5*time.Second, 0, 1)
		c.publish(begins, 5*time.Second, 2) // n2 did not see the earlier ones
		c.want("n0:begins n1:clears n1:begins n0:clears n2:begins")
	})
}

func TestPeerTakesOverFailedDelivery(t *testing.T) {
	for name, send := range map[string]func(context.Context) error{
		"refused": func(context.Context) error { return &deliveryError{err: errors.New("refused"), permanent: true} },
		"hangs":   func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			runTrio(t, func(c *trio) {
				c.send[0] = send
				c.publish(begins, 4*time.Second, 0, 1, 2)
				c.publish(clears, 30*time.Second, 1, 2)
				c.want("n1:begins n1:clears")
			})
		})
	}
}

func TestRateLimitDoesNotApplyToProblems(t *testing.T) {
	runTrio(t, func(c *trio) {
		for i := range 2 * burst {
			c.publish(host.Event{Kind: Panic, Text: fmt.Sprint(i)}, time.Millisecond, 0)
		}
		before := c.sent.String()
		for range 2 {
			c.publish(begins, 4*time.Second, 0, 1, 2)
			c.publish(clears, 4*time.Second, 0, 1, 2)
		}

		c.want(before + "n0:begins n0:clears n0:begins n0:clears")
		time.Sleep(retention)
		o := &c.nodes[0].problems
		if o.due(); len(o.messages) > 0 {
			c.t.Errorf("%d messages are kept after the retention", len(o.messages))
		}
	})
}

func TestEachNodeSendsProblemWithoutQuorum(t *testing.T) {
	runTrio(t, func(c *trio) {
		e := begins
		e.Local = true
		for i := range 3 {
			c.publish(e, 3*time.Second, i)
		}
		c.want("n0:begins n1:begins n2:begins")
	})
}

func TestShutdownSendsWaitingProblem(t *testing.T) {
	runTrio(t, func(c *trio) {
		c.publish(begins, 0, 1)
		c.stop[1]()
		synctest.Wait()
		c.want("n1:begins")
	})
}

func TestProblemFormatsMatchGolden(t *testing.T) {
	at, about := time.Unix(1, 0).UTC(), topic{"ops smtp mail.example.com", "node-down on n1"}
	testenv.GoldenJSON(t, "query", []query{{about, true, 1, 2}})
	testenv.GoldenJSON(t, "reply", [][]messageState{{waiting, sending, delivered}})
	testenv.GoldenJSON(t, "state", []*message{{
		topic: about, Cleared: true, Kind: "node-up", Text: "text", Tags: map[string]string{"problem": "node-down"}, Local: true, State: unsent,
		Previous: at, Raised: at.Add(time.Second), Superseded: at.Add(time.Minute),
	}})
}
