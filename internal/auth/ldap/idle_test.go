package ldap

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/auth"
)

// Connections that a rush has left behind are closed, though single logins go on.
func TestIdleConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{health: &auth.Health{}}
		defer s.close()
		for range 8 {
			search, searched := net.Pipe()
			user, asked := net.Pipe()
			defer searched.Close()
			defer asked.Close()
			l := &link{goldap.NewConn(search, false), search}
			l.Start()
			s.keep(&pair{search: l, user: &binder{raw: user}})
		}
		for range 24 {
			time.Sleep(5 * time.Second)
			p := s.take()
			if p == nil {
				t.Fatal("no connection is left, though there are logins")
			}
			s.keep(p)
		}
		if n := len(s.waiting); n != 1 {
			t.Errorf("%d pairs of connections wait after two minutes of single logins, want one", n)
		}
	})
}
