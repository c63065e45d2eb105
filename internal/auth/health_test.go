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

// backendWithServers has servers.
type backendWithServers struct {
	denyAllBackend
	servers []*ServerHealth
}

func (a backendWithServers) Servers() []*ServerHealth { return a.servers }

// The log tells of a server that goes down and comes back, once each, and the counters of how it is now.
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
		same.Fail(errors.New("gone")) // who asked last knows best
		check("a:1 gone;b:1;")
		want := `level=WARN msg="a login server is down" action=radius challenge="Basic realm=\"R\"" server=a:1 why=refused
level=INFO msg="a login server is back" action=radius challenge="Basic realm=\"R\"" server=a:1 after=1m0s
level=WARN msg="a login server is down" action=radius challenge="Basic realm=\"R\"" server=a:1 why=gone
`
		got := ""
		for line := range strings.Lines(out.String()) {
			_, line, _ = strings.Cut(line, " ")
			got += line
		}
		if got != want {
			t.Errorf("the log says\n%s\nwant\n%s", got, want)
		}
	})
}
