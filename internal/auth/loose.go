package auth

import (
	"strings"

	"github.com/cohortd/cohort/router"
)

// A login whose rule matches only loosely checks the credentials and changes nothing; see [router.Request.MatchesLoosely]. It
// satisfies no other login, and none satisfies it. Otherwise a client could choose its login by the spelling of the path.

// Keys of the per-request state that such logins need:
//
//	strippedKey     the Authorization header that strip=on has removed
//	acceptanceKey   each acceptance of the request's credentials
//	passedChainKey  a -next action with this test has accepted the request loosely, and its chain has not ended
type (
	strippedKey    struct{}
	acceptanceKey  struct{}
	passedChainKey struct{ test any }
)

// acceptance records that an action has accepted an Authorization header.
type acceptance struct {
	action *authAction
	header string
	result Result
	loose  bool
}

// isSatisfied reports whether an earlier rule has authenticated the request in place of this one.
func (aa *authAction) isSatisfied(r *router.Request) bool {
	if !r.MatchesLoosely() {
		user, _ := r.Var("REMOTE_USER")
		return user != ""
	}

	chain := passedChainKey{aa.test}
	passed := r.Value(chain) != nil
	if passed && !aa.next {
		r.SetValue(chain, nil)
	}
	return passed
}

// loginOnce is like login, but a loose match does not use up a Kerberos token or a one-time password that another rule needs,
// and does not find it used up.
func (aa *authAction) loginOnce(r *router.Request, c Credentials, header string) Result {
	loose := r.MatchesLoosely()
	answered := false // the response already has the token that authenticates the server
	for value := range r.Values(acceptanceKey{}) {
		earlier := value.(*acceptance)
		if earlier.header != header || (!loose && !earlier.loose && !r.TestsOtherPath()) {
			continue
		}

		if aa.hasBackendOf(earlier.action) {
			res := earlier.result
			res.WWWAuthenticate = ""
			aa.endTurn(r)
			return res
		}
		answered = true
		c.Recorded = c.Recorded || earlier.result.Recorded
	}

	res := aa.login(r, c)
	if res.Outcome != Accept {
		return res
	}

	if answered {
		res.WWWAuthenticate = ""
	}
	r.SetValue(acceptanceKey{}, &acceptance{action: aa, header: header, result: res, loose: loose})
	return res
}

// hasBackendOf reports whether the two actions make the same decision about any credentials.
func (aa *authAction) hasBackendOf(other *authAction) bool {
	return aa.args == other.args && strings.TrimSuffix(aa.action, "-next") == strings.TrimSuffix(other.action, "-next")
}

// allowLoosely passes the request to the next rule, and keeps the user that it has, if any.
func (aa *authAction) allowLoosely(r *router.Request, res Result) router.Verdict {
	if aa.next {
		r.SetValue(passedChainKey{aa.test}, true)
	}

	if user, _ := r.Var("REMOTE_USER"); user != "" {
		return router.Next
	}

	r.Withhold("REMOTE_USER", "AUTH_TYPE")
	if len(res.Groups) > 0 {
		r.Withhold("REMOTE_GROUPS")
	}
	return router.Next
}
