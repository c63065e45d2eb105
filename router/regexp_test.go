package router

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// closedWriter is the ResponseWriter of a closed connection on an overloaded server.
type closedWriter struct{ http.ResponseWriter }

func (closedWriter) Yield() bool { return false }

// An abandoned match must neither pass a request on, nor skip the rules that account for a response.
func TestMatchIsAbandonedOnlyBeforeResponse(t *testing.T) {
	for chain, want := range map[string]bool{"route": false, "error-route": true, "response-route": true, "final-route": true} {
		reached := false
		mark := func(string, *RuleScope) (Action, error) {
			return func(*Request) Verdict {
				reached = true
				return Next
			}, nil
		}
		registry := Builtins().With(Registry{Actions: map[string]ActionBuilder{"mark": mark}})
		rt := mustCompile(t, registry, chain+"-user-agent = (crawler|spider) donotlog:", chain+"-run = mark:", "route-run = return:401")

		req := httptest.NewRequest("GET", "/", nil)
		req.Header.Set("User-Agent", strings.Repeat("a", 60_000))
		rt.ServeHTTP(closedWriter{httptest.NewRecorder()}, req)
		if reached != want {
			t.Errorf("%s: the next rule ran: %t, want %t", chain, reached, want)
		}
	}
}
