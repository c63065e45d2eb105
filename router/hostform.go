package router

import "github.com/cohortd/cohort/router/hostheader"

// isHostVar reports whether the variable can hold the Host as the client spelled it.
func isHostVar(name string) bool { return name == "HTTP_HOST" || name == "SERVER_NAME" }

// hostForMatching returns the form of a host that the running test sees.
func (r *Request) hostForMatching(host string) string {
	if !r.canonicalHostForm {
		return host
	}

	canonical := hostheader.Canonical(host)
	if canonical != host {
		r.hostFormsDiffer = true
	}
	return canonical
}

// inEitherHostForm wraps the test of an access rule, so that it is true if it is so for the canonical or the raw Host.
// Upstreams serve API.test.:80 as api.test, but a rule may also name a port. The canonical form comes first, because the
// capture groups may become the key of a limit.
func inEitherHostForm(test Condition) Condition {
	return func(r *Request) (bool, error) {
		r.hostFormsDiffer = false
		r.canonicalHostForm = true
		is, err := test(r)
		r.canonicalHostForm = false

		if err != nil || is || !r.hostFormsDiffer {
			return is, err
		}
		return test(r)
	}
}
