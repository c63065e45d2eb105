package ldap

import (
	"testing"

	"github.com/cohortd/cohort/router"
)

// A login that waited for a connection pair inside Authenticate would have too little time left for a slow rejection.
func TestLoginsQueueBeforeTimeoutStarts(t *testing.T) {
	b, err := New("R,url=ldaps://ldap.test;basedn=dc=test;pool=3", &router.RuleScope{})
	if err != nil {
		t.Fatal(err)
	}
	if got := b.(*ldapBackend).MaxConcurrent; got != 3 {
		t.Errorf("MaxConcurrent = %d, want the pool size", got)
	}
}
