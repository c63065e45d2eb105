package auth

import (
	"context"
	"iter"
	"net/http"
	"time"
)

// RuleResult is what one rule says of credentials.
type RuleResult struct {
	Where string // file:line of the rule
	Label
	Outcome string   // accepted, rejected, forbidden, unavailable or throttled; untried: the rule wants no password
	User    string   // accepted, forbidden: as the back end spells it
	Groups  []string // of the user
	Reason  string   // why not, for those who run the node
	Took    time.Duration
}

// Try has the rules of this Stack among those given judge a user and a password that Credentials.Check lets pass:
// one after the other, as a request that comes by them would be judged. status is what a client would be answered,
// or 0: then it would go on, as nobody unless the last Outcome is accepted.
//
// The back ends are asked, whatever is remembered, and nothing of it is remembered. The throttle turns away whom it
// turns away, and counts no failure; servers may count one.
func (s *Stack) Try(ctx context.Context, c Credentials, rules iter.Seq2[string, any]) (trials []RuleResult, status int) {
	unavailable, forbidden := false, false
	for where, value := range rules {
		g, ok := value.(*authAction)
		if !ok || g.stack != s {
			continue
		}
		t, outcome := g.dryRun(ctx, where, c)
		trials = append(trials, t)
		switch outcome {
		case Accept:
			return trials, 0
		case throttled:
			return trials, http.StatusTooManyRequests
		}
		unavailable, forbidden = unavailable || outcome == Unavailable, forbidden || outcome == Forbidden
		switch {
		case g.next:
		case unavailable:
			return trials, http.StatusServiceUnavailable
		case forbidden:
			return trials, http.StatusForbidden
		default:
			return trials, http.StatusUnauthorized
		}
	}
	return trials, 0
}

func (g *authAction) dryRun(ctx context.Context, where string, c Credentials) (RuleResult, Outcome) {
	t := RuleResult{Where: where, Label: g.label()}
	if g.Scheme() != "Basic" {
		t.Outcome, t.Reason = "untried", "it wants no password, but what is called "+g.Scheme()
		return t, Reject
	}
	start := time.Now()
	res, held := g.checkThrottle(c)
	if !held {
		res = g.callBackendWithLimits(ctx, c)
	}
	t.Outcome, t.Reason, t.User, t.Groups, t.Took = res.Outcome.String(), res.Reason, res.User, res.Groups, time.Since(start)
	if res.Outcome == throttled {
		t.Reason += "; the next one is let through in " + res.throttle.wait.Round(time.Second).String()
	}
	return t, res.Outcome
}

func (g *authAction) label() Label { return Label{g.action, g.Challenge()} }

// LabelOf is the Label of what a rule Offers, if it is an action of this Stack.
func (s *Stack) LabelOf(value any) (l Label, ok bool) {
	g, ok := value.(*authAction)
	if !ok || g.stack != s {
		return l, false
	}
	return g.label(), true
}
