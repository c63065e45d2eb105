package router

import (
	"net/http/httptest"
	"testing"
)

// forwardingWriter is a ResponseWriter that provides variables from a front-end server.
type forwardingWriter struct {
	*httptest.ResponseRecorder
	vars ForwardedVars
}

func (f forwardingWriter) ForwardedVars() *ForwardedVars { return &f.vars }

func TestForwardedVarsOverrideRequest(t *testing.T) {
	registry := Builtins()
	registry.Actions["password"] = func(_ string, s *RuleScope) (Action, error) {
		s.StripHeaders("Remote-User")
		return func(*Request) Verdict { return Next }, nil
	}

	registry.Modifier1 = 9
	show := "route-run = clearheaders:200"
	for name, tt := range map[string]struct {
		rules []string
		want  string
	}{
		"forwarded user is trusted":                     {[]string{show, "route-run = send:${REMOTE_USER} ${PATH_INFO} ${REMOTE_ADDR}"}, "joe /told 198.51.100.7"},
		"forwarded user is ignored with authentication": {[]string{"route-run = password:", show, "route-run = send:${REMOTE_USER} ${PATH_INFO} ${REMOTE_ADDR}"}, " /told 198.51.100.7"},
	} {
		w := forwardingWriter{httptest.NewRecorder(), ForwardedVars{Vars: [][2]string{{"REMOTE_USER", "joe"}, {"PATH_INFO", "/told"}, {"REMOTE_ADDR", "198.51.100.7"}}, Modifier1: 3}}
		var modifier uint8
		registry.Handler = func(r *Request) { modifier = r.Modifier1 }
		mustCompile(t, registry, tt.rules...).ServeHTTP(w, httptest.NewRequest("GET", "/asked", nil))
		if got := w.Body.String(); got != tt.want || modifier != 3 {
			t.Errorf("%s: %q with modifier1 %d, want %q and 3", name, got, modifier, tt.want)
		}
	}
}
