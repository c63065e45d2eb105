package daemonsvc

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/host"
)

func TestDaemonListShowsCommandsAndOutputOnlyToAdmin(t *testing.T) {
	for scope, want := range map[host.Scope]int{host.ScopeRead: 0, host.ScopeUse: 0, host.ScopeAdmin: 2} {
		list, err := newCluster(1)[0].handleList(&host.Request{Request: httptest.NewRequest(http.MethodGet, "/", nil), Scope: scope})
		if text := fmt.Sprint(list); err != nil || !strings.Contains(text, "web") || strings.Count(text, "hunter2") != want {
			t.Errorf("the scope %s received %s, %v", scope, text, err)
		}
	}
}
