package spnego

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"net/netip"
	"runtime"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

// Menu is what rules can name. shared remembers replays for all nodes; nil: this node is alone. inTheClear are the addresses where clients of other machines come in by HTTP
// without TLS: whoever listens there can take a client's token, and come with it first.
func Menu(s *auth.Stack, shared Replays, inTheClear []string) router.Menu {
	own := NewMemory()
	return s.Menu(map[string]auth.Build{"spnego": func(args string, scope *router.Scope) (auth.Authenticator, error) {
		b, err := newBackend(args, own, shared)
		if err != nil {
			return nil, err
		}
		if len(inTheClear) > 0 {
			scope.Notice("%s: %s is HTTP without TLS: who listens there can take a client's ticket and use it; https-socket, or a proxy that speaks TLS, keeps it", scope.Action, strings.Join(inTheClear, ", "))
		}
		if len(b.weak) > 0 {
			scope.Notice("%s: weak=%s: who has such a ticket can guess the key of this service", scope.Action, strings.Join(b.weak, "|"))
		}
		return b, nil
	}})
}

// Backend is one service and its keytab. It serves many requests at once.
type Backend struct {
	auth.Common
	acceptor
	realm      string // of clients; "": any that the KDC vouches for
	stripRealm bool   // REMOTE_USER has none
	keytab     *router.Watched[ring]
	replays    Replays // of this node
	shared     Replays // of all nodes; nil: there are no others
	owners     *owners // of what is in replays
	share      int     // of one owner
	open       bool    // where the other nodes cannot be asked, this one's own are enough
	lists      lists
	turns      chan struct{} // one for each token that is looked into
}

// scheme is what a header begins with: RFC 4559, 4.
const scheme = "Negotiate"

// Scheme implements auth.Authenticator.
func (b *Backend) Scheme() string { return scheme }

// Challenge implements auth.Authenticator.
func (b *Backend) Challenge() string { return scheme }

// Authenticate implements auth.Authenticator. Nothing of a token is ever part of Reason.
func (b *Backend) Authenticate(ctx context.Context, c auth.Credentials) auth.Result {
	o, err := parseOffer(c.Token)
	if err != nil {
		return auth.Result{Reason: err.Error()}
	}
	if o.token == nil {
		return b.goOn(c, o)
	}
	if o.later {
		o.list = b.lists.take(c.Conn, time.Now())
	}
	keys, err := b.keytab.Value()
	if err != nil {
		return auth.Result{Outcome: auth.Unavailable, Reason: "keytab: " + err.Error()}
	}
	return b.judge(ctx, c, o, keys)
}

// goOn asks for a token of Kerberos.
func (b *Backend) goOn(c auth.Credentials, o offer) auth.Result {
	state := acceptIncomplete
	if o.second {
		state = requestMIC
		b.lists.keep(c.Conn, o.list, time.Now())
	}
	token, err := resp(state, o.mech, nil, nil)
	if err != nil {
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}
	}
	return auth.Result{Outcome: auth.Continue, Answer: header(token), Reason: "the client is asked for a token of Kerberos"}
}

func (b *Backend) judge(ctx context.Context, c auth.Credentials, o offer, keys ring) auth.Result {
	m, err := o.request()
	if err != nil {
		return auth.Result{Reason: err.Error()}
	}
	p, answer, err := b.lookInto(ctx, keys, m, o, c.Remote)
	switch {
	case ctx.Err() != nil:
		return auth.Result{Outcome: auth.Unavailable, Reason: ctx.Err().Error()}
	case err != nil:
		return auth.Result{Reason: err.Error()}
	case b.realm != "" && p.realm != b.realm:
		return auth.Result{Outcome: auth.Forbidden, Reason: "the client is of another realm: " + p.String()}
	}
	if res, ok := b.first(ctx, m, p); !ok {
		return res
	}
	return auth.Result{Outcome: auth.Accept, User: b.user(p), Groups: p.groups, Answer: header(answer), Until: p.until}
}

// lookInto has what needs a processor done in one turn: a crowd of tokens must not keep all of them from other requests. The
// answer is for a client whose token was not here before.
func (b *Backend) lookInto(ctx context.Context, keys ring, m apReq, o offer, remote string) (p *peer, answer []byte, err error) {
	select {
	case b.turns <- struct{}{}:
		defer func() { <-b.turns }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	runtime.Gosched()                  // who is handed the turn is run at once, before all that came from the network meanwhile
	from, _ := netip.ParseAddr(remote) // of a unix socket none
	if p, err = b.accept(keys, m, from, time.Now()); err != nil {
		return nil, nil, err
	}
	if err = p.checkMIC(b.lib, o); err != nil {
		return nil, nil, err
	}
	answer, err = b.reply(o, p)
	return p, answer, err
}

// first says whether the authenticator was not here before, nor at another node.
func (b *Backend) first(ctx context.Context, m apReq, p *peer) (auth.Result, bool) {
	who := p.String()
	if b.owners.held(who) >= b.share {
		return auth.Result{Outcome: auth.Unavailable, Reason: "too many tokens were shown within a few minutes by " + who}, false
	}
	// The rules of a node may differ in replay=, and share what is remembered.
	key, until := sha256.Sum256(m.authenticator.cipher), p.proof.made().Add(longestSkew)
	first, err := b.replays.First(ctx, key, until)
	if first && err == nil { // others may show it again: that is not the owner's doing
		b.owners.add(who, until)
	}
	if first && err == nil && b.shared != nil {
		if first, err = b.shared.First(ctx, key, until); err != nil && b.open {
			return auth.Result{}, true
		}
	}
	switch {
	case err != nil:
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}, false
	case !first:
		return auth.Result{Reason: "the token was here before: " + who}, false
	}
	return auth.Result{}, true
}

func header(token []byte) string {
	if token == nil {
		return ""
	}
	return scheme + " " + base64.StdEncoding.EncodeToString(token)
}

// user is REMOTE_USER: the whole name as in uWSGI.
func (b *Backend) user(p *peer) string {
	if b.stripRealm {
		return p.local()
	}
	return p.String()
}

// quoted tells a separator from the same byte in a name, as every Kerberos writes names.
var quoted = strings.NewReplacer(`\`, `\\`, `/`, `\/`, `@`, `\@`)

func (p *peer) local() string {
	parts := make([]string, len(p.name))
	for i, part := range p.name {
		parts[i] = quoted.Replace(part)
	}
	return strings.Join(parts, "/")
}

// String is the name of the principal.
func (p *peer) String() string { return p.local() + "@" + quoted.Replace(p.realm) }
