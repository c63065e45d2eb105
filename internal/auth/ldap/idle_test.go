package ldap

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/auth"
)

// Connections left over from a burst are closed even while occasional logins continue.
func TestIdleConnectionsCloseUnderLightLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &ldapServer{health: &auth.ServerHealth{}}
		defer s.close()
		for range 8 {
			search, searchPeer := net.Pipe()
			user, userPeer := net.Pipe()
			defer searchPeer.Close()
			defer userPeer.Close()
			l := &searchConn{goldap.NewConn(search, false), search}
			l.Start()
			s.putIdle(&connPair{search: l, user: &bindConn{raw: user}})
		}

		for range 24 {
			time.Sleep(5 * time.Second)
			p := s.takeIdle()
			if p == nil {
				t.Fatal("no idle connection is left despite regular logins")
			}
			s.putIdle(p)
		}

		if n := len(s.idle); n != 1 {
			t.Errorf("%d connection pairs are idle after two minutes of single logins, want one", n)
		}
	})
}
