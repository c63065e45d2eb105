package auth

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// backendWithServers implements the optional Servers method.
type backendWithServers struct {
	denyAllBackend
	servers []*ServerHealth
}

func (s backendWithServers) Servers() []*ServerHealth { return s.servers }

// A server failure and its recovery are each logged once, and Stats reports the current state.
func TestServerHealthChangesAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		stack := New(Config{Log: slog.New(slog.NewTextHandler(&out, nil))})
		a, same, b := &ServerHealth{Address: "a:1"}, &ServerHealth{Address: "a:1"}, &ServerHealth{Address: "b:1"}
		stack.newAction("radius", backendWithServers{denyAllBackend{"R"}, []*ServerHealth{a, b}})
		stack.newAction("radius", backendWithServers{denyAllBackend{"R"}, []*ServerHealth{same}})
		stack.newAction("radius", backendWithServers{denyAllBackend{"other"}, []*ServerHealth{{Address: "a:1"}}})

		check := func(want string) {
			t.Helper()
			got := ""
			for _, s := range stack.Stats()[0].Servers {
				if got += s.Address; s.Failure != nil {
					got += " " + s.Failure.Error()
				}
				got += ";"
			}

			if got != want {
				t.Errorf("servers %s, want %s", got, want)
			}
		}

		a.Recover()
		check("a:1;b:1;")
		time.Sleep(time.Second)
		a.Fail(errors.New("refused"))
		time.Sleep(time.Minute)
		a.Fail(errors.New("silent"))

		check("a:1 silent;b:1;")
		a.Recover()
		a.Recover()
		check("a:1;b:1;")

		time.Sleep(time.Second)
		same.Fail(errors.New("gone")) // the most recent state change wins
		check("a:1 gone;b:1;")
		want := `level=WARN msg="authentication server is down" action=radius challenge="Basic realm=\"R\"" server=a:1 err=refused
level=INFO msg="authentication server recovered" action=radius challenge="Basic realm=\"R\"" server=a:1 downtime=1m0s
level=WARN msg="authentication server is down" action=radius challenge="Basic realm=\"R\"" server=a:1 err=gone
`

		got := ""
		for line := range strings.Lines(out.String()) {
			_, line, _ = strings.Cut(line, " ")
			got += line
		}
		if got != want {
			t.Errorf("log output is\n%s\nwant\n%s", got, want)
		}
	})
}
