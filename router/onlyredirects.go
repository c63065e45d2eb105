package router

import (
	"context"
	"net/http"
	"regexp"
	"strings"
)

type onlyRedirectsKey struct{}

// OnlyRedirects returns the context for a plaintext request to a site that requires a client certificate. The rules may redirect
// such a request. Otherwise it gets 421, and reaches no file, cache or application.
func OnlyRedirects(ctx context.Context) context.Context {
	return context.WithValue(ctx, onlyRedirectsKey{}, true)
}

func (r *Request) mayOnlyBeRedirected() bool {
	return r.HTTP.TLS == nil && r.Context().Value(onlyRedirectsKey{}) != nil
}

var redirectingAction = regexp.MustCompile(`^(redirect(-permanent|-30[12])?:|(return|break|break-with-status):\s*30[12378])`)

// redirectOrRefuse runs the rules that can lead to a redirect, up to the first that would protect or serve the request.
func (r *Request) redirectOrRefuse() {
	verdict := r.walkOutlines(func(o *ruleOutline) Verdict {
		prepares := o.assigns || o.rewritesPath || o.rewritesURI || strings.HasPrefix(o.Action, "addheader:")
		switch {
		case prepares || o.limits || o.jumps() || redirectingAction.MatchString(o.Action):
			return o.runRule(r)
		case (o.guards || o.terminal) && o.applies(r):
			return Continue
		}
		return Next
	})

	r.Source = SourceRules
	if verdict != Break {
		r.added = append(r.added[:0], r.router.added...) // the headers of the rules belong to the site
		r.StartResponse(http.StatusMisdirectedRequest, http.StatusText(http.StatusMisdirectedRequest))
		r.WriteString("This site requires HTTPS and a client certificate") // a write error means that the client disconnected
	}
}
