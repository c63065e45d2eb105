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

// Menu is what rules can name. shared remembers replays for all nodes; nil: this node is alone. plaintextAddrs are the addresses where clients of other machines come in by HTTP
// without TLS: whoever listens there can take a client's token, and come with it first.
func Menu(s *auth.Stack, shared Replays, plaintextAddrs []string) router.Menu {
	local := NewLocalReplayCache()
	return s.Menu(map[string]auth.Build{"spnego": func(args string, scope *router.Scope) (auth.Authenticator, error) {
		b, err := newBackend(args, local, shared)
		if err != nil {
			return nil, err
		}
		if len(plaintextAddrs) > 0 {
			scope.Notice("%s: %s is HTTP without TLS: who listens there can take a client's ticket and use it; https-socket, or a proxy that speaks TLS, keeps it", scope.Action, strings.Join(plaintextAddrs, ", "))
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
	realm          string // of clients; "": any that the KDC vouches for
	stripRealm     bool   // REMOTE_USER has none
	keytab         *router.Watched[serviceKeys]
	replays        Replays         // of this node
	shared         Replays         // of all nodes; nil: there are no others
	usage          *principalUsage // of what is in replays
	principalQuota int             // of one owner
	localFallback  bool            // where the other nodes cannot be asked, this one's own are enough
	mechLists      mechListCache
	cpuSlots       chan struct{} // one for each token that is looked into
}

// scheme is what a header begins with: RFC 4559, 4.
const scheme = "Negotiate"

// Scheme implements auth.Authenticator.
func (b *Backend) Scheme() string { return scheme }

// Challenge implements auth.Authenticator.
func (b *Backend) Challenge() string { return scheme }

// Authenticate implements auth.Authenticator. Nothing of a token is ever part of Reason.
func (b *Backend) Authenticate(ctx context.Context, c auth.Credentials) auth.Result {
	o, err := parseClientToken(c.Token)
	if err != nil {
		return auth.Result{Reason: err.Error()}
	}
	if o.token == nil {
		return b.requestKerberosToken(c, o)
	}
	if o.continuation {
		o.mechList = b.mechLists.take(c.Conn, time.Now())
	}
	keys, err := b.keytab.Value()
	if err != nil {
		return auth.Result{Outcome: auth.Unavailable, Reason: "keytab: " + err.Error()}
	}
	return b.authenticateToken(ctx, c, o, keys)
}

// requestKerberosToken asks for a token of Kerberos.
func (b *Backend) requestKerberosToken(c auth.Credentials, o clientToken) auth.Result {
	state := acceptIncomplete
	if o.notPreferred {
		state = requestMIC
		b.mechLists.put(c.Conn, o.mechList, time.Now())
	}
	token, err := marshalNegTokenResp(state, o.mech, nil, nil)
	if err != nil {
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}
	}
	return auth.Result{Outcome: auth.Continue, WWWAuthenticate: negotiateHeader(token), Reason: "the client is asked for a token of Kerberos"}
}

func (b *Backend) authenticateToken(ctx context.Context, c auth.Credentials, o clientToken, keys serviceKeys) auth.Result {
	m, err := o.apReq()
	if err != nil {
		return auth.Result{Reason: err.Error()}
	}
	p, response, err := b.verifyToken(ctx, keys, m, o, c.Remote)
	switch {
	case ctx.Err() != nil:
		return auth.Result{Outcome: auth.Unavailable, Reason: ctx.Err().Error()}
	case err != nil:
		return auth.Result{Reason: err.Error()}
	case b.realm != "" && p.realm != b.realm:
		return auth.Result{Outcome: auth.Forbidden, Reason: "the client is of another realm: " + p.String()}
	}
	if res, ok := b.checkReplay(ctx, m, p); !ok {
		return res
	}
	return auth.Result{Outcome: auth.Accept, User: b.remoteUser(p), Groups: p.groups, WWWAuthenticate: negotiateHeader(response), Until: p.expires}
}

// verifyToken has what needs a processor done in one turn: a crowd of tokens must not keep all of them from other requests. The
// answer is for a client whose token was not here before.
func (b *Backend) verifyToken(ctx context.Context, keys serviceKeys, m apReq, o clientToken, remote string) (p *securityContext, response []byte, err error) {
	select {
	case b.cpuSlots <- struct{}{}:
		defer func() { <-b.cpuSlots }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	runtime.Gosched()                  // who is handed the turn is run at once, before all that came from the network meanwhile
	from, _ := netip.ParseAddr(remote) // of a unix socket none
	if p, err = b.accept(keys, m, from, time.Now()); err != nil {
		return nil, nil, err
	}
	if err = p.checkMIC(b.crypto, o); err != nil {
		return nil, nil, err
	}
	response, err = b.responseToken(o, p)
	return p, response, err
}

// checkReplay says whether the authenticator was not here before, nor at another node.
func (b *Backend) checkReplay(ctx context.Context, m apReq, p *securityContext) (auth.Result, bool) {
	principal := p.String()
	if b.usage.count(principal) >= b.principalQuota {
		return auth.Result{Outcome: auth.Unavailable, Reason: "too many tokens were shown within a few minutes by " + principal}, false
	}
	// The rules of a node may differ in replay=, and share what is remembered.
	key, until := sha256.Sum256(m.authenticator.cipher), p.authenticator.clientTime().Add(maxClockSkew)
	first, err := b.replays.First(ctx, key, until)
	if first && err == nil { // others may show it again: that is not the owner's doing
		b.usage.add(principal, until)
	}
	if first && err == nil && b.shared != nil {
		if first, err = b.shared.First(ctx, key, until); err != nil && b.localFallback {
			return auth.Result{}, true
		}
	}
	switch {
	case err != nil:
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}, false
	case !first:
		return auth.Result{Reason: "the token was here before: " + principal}, false
	}
	return auth.Result{}, true
}

func negotiateHeader(token []byte) string {
	if token == nil {
		return ""
	}
	return scheme + " " + base64.StdEncoding.EncodeToString(token)
}

// remoteUser is REMOTE_USER: the whole name as in uWSGI.
func (b *Backend) remoteUser(p *securityContext) string {
	if b.stripRealm {
		return p.nameWithoutRealm()
	}
	return p.String()
}

// principalEscaper tells a separator from the same byte in a name, as every Kerberos writes names.
var principalEscaper = strings.NewReplacer(`\`, `\\`, `/`, `\/`, `@`, `\@`)

func (p *securityContext) nameWithoutRealm() string {
	parts := make([]string, len(p.name))
	for i, part := range p.name {
		parts[i] = principalEscaper.Replace(part)
	}
	return strings.Join(parts, "/")
}

// String is the name of the principal.
func (p *securityContext) String() string {
	return p.nameWithoutRealm() + "@" + principalEscaper.Replace(p.realm)
}
