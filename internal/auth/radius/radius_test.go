//go:build integration

package radius

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	codec "layeh.com/radius"
	"layeh.com/radius/rfc2865"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

func login(b *Backend, user, password string) auth.Result {
	return b.Authenticate(context.Background(), auth.Credentials{User: user, Password: password, Remote: "192.0.2.1"})
}

// ruleArgs is the arguments for a server, with more of them.
func ruleArgs(server string, more ...string) string {
	return "realm=R,server=" + server + "," + strings.Join(append(more, "secret="+secret), ",")
}

func TestEveryProtocol(t *testing.T) {
	f := startFreeRADIUS(t, false)
	for _, proto := range []string{"pap", "chap", "mschapv2"} {
		for port, b := range map[string]*Backend{
			"strict": testBackend(t, ruleArgs(f.strict, "proto="+proto, "groups=class|filter-id")),
			"old":    testBackend(t, ruleArgs(f.old, "proto="+proto, "groups=class|filter-id", "message_authenticator=auto")),
		} {
			for _, tt := range []struct {
				user, password string
				want           auth.Result
			}{
				{"alice", "wonderland", auth.Result{Outcome: auth.Accept, User: "alice"}},
				{"alice", "Wonderland", auth.Result{Outcome: auth.Reject}},
				{"alice", "", auth.Result{Outcome: auth.Reject}},
				{"Alice", "wonderland", auth.Result{Outcome: auth.Reject}},
				{"nobody", "wonderland", auth.Result{Outcome: auth.Reject}},
				{"carol", "hunter2", auth.Result{Outcome: auth.Accept, User: "carol", Groups: []string{"staff", "ops", "admins"}}},
				{"sixteen", "0123456789abcdef", auth.Result{Outcome: auth.Accept, User: "sixteen"}},
				{"sixteen", "0123456789abcde", auth.Result{Outcome: auth.Reject}},
				{"jürgen", "pässwörd", auth.Result{Outcome: auth.Accept, User: "jürgen"}},
				{"jürgen", "password", auth.Result{Outcome: auth.Reject}},
				{"long", strings.Repeat("p", 128), auth.Result{Outcome: auth.Accept, User: "long"}},
				{"long", strings.Repeat("p", 127), auth.Result{Outcome: auth.Reject}},
				{"long", strings.Repeat("p", 129), auth.Result{Outcome: auth.Reject}},
				{strings.Repeat("u", 253), "x", auth.Result{Outcome: auth.Reject}},
				{strings.Repeat("u", 254), "x", auth.Result{Outcome: auth.Reject}},
				{`CORP\erin`, "domain", auth.Result{Outcome: auth.Accept, User: `CORP\erin`}},
				{"short", "short", auth.Result{Outcome: auth.Accept, User: "Short"}},
				{"challenge", "challenge", auth.Result{Outcome: auth.Reject}},
				{"wordy", "wordy", auth.Result{Outcome: auth.Accept, User: "wordy"}},
			} {
				got := login(b, tt.user, tt.password)
				if got.Outcome != tt.want.Outcome || got.User != tt.want.User || !slices.Equal(got.Groups, tt.want.Groups) {
					t.Errorf("%s, %s: %.20q with %.20q gives %+v, want %+v", proto, port, tt.user, tt.password, got, tt.want)
				}
				if tt.password != "" && strings.Contains(got.Reason, tt.password) || strings.Contains(got.Reason, "private") {
					t.Errorf("%s: the reason is %q", tt.user, got.Reason)
				}
			}
		}
	}
}

// Through the whole stack a browser sees the right status.
func TestStatusCodesThroughRouter(t *testing.T) {
	f := startFreeRADIUS(t, false)
	unusedAddr := testenv.Addr(t)
	stack := auth.New(auth.Config{})
	t.Cleanup(func() { stack.Close() })
	for _, tt := range []struct {
		args, user, password string
		status               int
		body                 string
	}{
		{ruleArgs(f.strict, "groups=class"), "carol", "hunter2", 200, "[carol staff,ops]"},
		{ruleArgs(f.strict), "carol", "hunter3", 401, "Unauthorized"},
		{ruleArgs(unusedAddr), "carol", "hunter2", 503, ""},
	} {
		var rules []router.Rule
		for _, action := range []string{"radius:" + tt.args, "clearheaders:200 OK", "send:[${REMOTE_USER} ${REMOTE_GROUPS}]", "break:"} {
			rules = append(rules, router.Rule{Table: "route", Kind: router.Run, Action: action, Where: "app.ini:1"})
		}
		site, err := router.Compile(rules, router.Core().With(Menu(stack)), slog.New(slog.NewTextHandler(io.Discard, nil)))
		if err != nil {
			t.Fatal(err)
		}
		req := httptest.NewRequest("GET", "/", nil)
		req.Header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(tt.user+":"+tt.password)))
		w := httptest.NewRecorder()
		site.ServeHTTP(w, req)
		if w.Code != tt.status || tt.body != "" && w.Body.String() != tt.body {
			t.Errorf("%s is answered %d %q, want %d %q", tt.user, w.Code, w.Body, tt.status, tt.body)
		}
		if want := map[bool]string{true: `Basic realm="R"`}[tt.status == 401]; w.Header().Get("WWW-Authenticate") != want {
			t.Errorf("%d comes with the challenge %q, want %q", w.Code, w.Header().Get("WWW-Authenticate"), want)
		}
	}
}

// The server is told where a login comes from, and may refuse it from elsewhere: it is asked for each client.
func TestCacheIsPerClientAddress(t *testing.T) {
	r := startRelay(t, startFreeRADIUS(t, false).strict)
	stack := auth.New(auth.Config{})
	t.Cleanup(func() { stack.Close() })
	rules := []router.Rule{{Table: "route", Kind: router.Run, Action: "radius:" + ruleArgs(r.addr, "retries=0"), Where: "app.ini:1"}, {Table: "route", Kind: router.Run, Action: "return:204", Where: "app.ini:2"}}
	site, err := router.Compile(rules, router.Core().With(Menu(stack)), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for i, from := range []string{"10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:1"} {
		req := httptest.NewRequest("GET", "/", nil)
		req.RemoteAddr = from
		req.SetBasicAuth("alice", "wonderland")
		w := httptest.NewRecorder()
		site.ServeHTTP(w, req)
		if want := []int{1, 1, 2}[i]; w.Code != 204 || r.requestCount() != want {
			t.Errorf("from %s: %d, and the server was asked %d times, want %d", from, w.Code, r.requestCount(), want)
		}
	}
}

func TestArgumentValidation(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
		os.Chmod(path, mode)
		return path
	}
	good := file("good", secret+"\n", 0o600)
	for args, want := range map[string]string{
		"server=h:1,secret=" + secret:                                    "it needs realm=",
		"realm=R,secret=" + secret:                                       "it needs server=HOST:1812",
		"realm=R,transport=tls":                                          "it needs server=HOST:2083",
		"realm=R,server=h:1":                                             "it needs secret=",
		"realm=R,server=h:1,secret=":                                     "the secret is empty",
		"realm=R,server=h:1,secret_file=" + file("empty", "\n", 0o600):   "the secret is empty",
		"realm=R,server=h:1,secret_file=" + file("open", secret, 0o666):  "can be written by everybody",
		"realm=R,server=h:1,secret_file=" + dir + "/none":                "no such file",
		"realm=R,server=h:1,secret=x,secret_file=" + good:                "one is enough",
		"realm=R,server=h,secret=" + secret:                              "server=h: it is HOST:PORT, such as HOST:1812",
		"realm=R,server=h:0,secret=" + secret:                            "it is HOST:PORT",
		"realm=R,server=h:1|,secret=" + secret:                           "it is HOST:PORT",
		"realm=R,server=h:1|h:1,secret=" + secret:                        "h:1 is there twice",
		"realm=R,server=h:radius,secret=" + secret:                       "it is HOST:PORT",
		"realm=R,server=h:1,sekret=" + secret:                            "did you mean secret=?",
		"realm=R,server=h:1,proto=eap,secret=" + secret:                  "it is one of chap, mschapv2, pap",
		"realm=R,server=h:1,message_authenticator=no,secret=" + secret:   "it is require, auto or optional",
		"realm=R,server=h:1,retries=11,secret=" + secret:                 "it is a number up to 10",
		"realm=R,server=h:1,timeout=0,secret=" + secret:                  "timeout=0",
		"realm=R,server=h:1,nas_port=-1,secret=" + secret:                "nas_port=-1: it is a number",
		"realm=R,server=h:1,nas_address=host,secret=" + secret:           "it is an IP address",
		"realm=R,server=h:1,groups=role,secret=" + secret:                "it is class, filter-id",
		"realm=R,server=h:1,transport=tcp,secret=" + secret:              "it is udp or tls",
		"realm=R,server=h:1,ca=/x,secret=" + secret:                      "are for transport=tls",
		"realm=R,server=h:1,transport=tls,cert=/x":                       "belong together",
		"realm=R,server=h:1,transport=tls,ca=" + good:                    "there is no certificate in it",
		"realm=R,server=h:1,transport=tls,cert=" + good + ",key=" + good: "cert= and key=",
		"realm=R\x01,server=h:1,secret=" + secret:                        "control byte",
		"realm=R,server=h:1,status_server=maybe,secret=" + secret:        "it is on or off",
	} {
		_, _, err := newBackend(args)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is answered %v, want ...%s", args, err, want)
		}
		if err != nil && strings.Contains(err.Error(), secret) {
			t.Errorf("%q: the message has the secret in it: %v", args, err)
		}
	}
	for args, notices := range map[string]int{
		ruleArgs("h:1"): 0,
		`realm=a\,b,server=h:1|[::1]:2,secret=0123456789abcde,nas_address=::1,retries=0,timeout=500ms`: 1,
		"realm=,server=h:1,secret_file=" + good:                                                        0,
		"realm=R,server=h:1,transport=tls":                                                             0,
		"realm=R,server=h:1,transport=tls,secret=x":                                                    0,
	} {
		_, got, err := newBackend(args)
		if err != nil || len(got) != notices {
			t.Errorf("%q: %v, notices %q, want %d", args, err, got, notices)
		}
	}
	if b := testBackend(t, "realm=R,server=h:1,secret_file="+good); string(b.servers[0].secret) != secret {
		t.Errorf("the secret of the file is %q", b.servers[0].secret)
	}
	if b := testBackend(t, `realm=a\,"b",server=h:1,secret=`+secret); b.Challenge() != `Basic realm="a,\"b\""` {
		t.Errorf("the challenge is %s", b.Challenge())
	}
}

// What a stranger between client and server can do never lets in who has the wrong password, and what does not
// prove itself does not keep out who has the right one: the true answer comes behind.
func TestForgedResponsesAreDiscarded(t *testing.T) {
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.strict)
	b := testBackend(t, ruleArgs(r.addr, "retries=0"))
	accept := func(w *relaySession) []byte { return respond(w.request, codec.CodeAccessAccept, true, secret) }
	for name, tt := range map[string]struct {
		forge  func(w *relaySession, packet []byte) [][]byte
		reason error // counted for each packet; nil: the kernel keeps it away
	}{
		"code flipped": {func(w *relaySession, packet []byte) [][]byte {
			packet[0] = byte(codec.CodeAccessAccept)
			return [][]byte{packet}
		}, errResponseAuthenticator},
		"code flipped, and hashed again": {func(w *relaySession, packet []byte) [][]byte {
			packet[0] = byte(codec.CodeAccessAccept)
			return [][]byte{rehash(packet, w.request, secret)}
		}, errMessageAuthenticator},
		"hashed, and not signed": {func(w *relaySession, packet []byte) [][]byte {
			return [][]byte{respond(w.request, codec.CodeAccessAccept, false, secret)}
		}, errUnsigned},
		"another secret": {func(w *relaySession, packet []byte) [][]byte {
			return [][]byte{respond(w.request, codec.CodeAccessAccept, true, "guessed")}
		}, errResponseAuthenticator},
		"another identifier": {func(w *relaySession, packet []byte) [][]byte {
			p := accept(w)
			p[1]++
			return [][]byte{rehash(p, w.request, secret)}
		}, errUnknownID},
		"cut": {func(w *relaySession, packet []byte) [][]byte {
			p := accept(w)
			return [][]byte{p[:len(p)-1], p[:20], p[:1], {}}
		}, nil},
		"the request": {func(w *relaySession, packet []byte) [][]byte { return [][]byte{w.request} }, errResponseAuthenticator},
	} {
		t.Run(name, func(t *testing.T) {
			before := b.servers[0].discards(tt.reason)
			packets := 0
			r.onResponse(func(w *relaySession, packet []byte) {
				for _, p := range tt.forge(w, slices.Clone(packet)) {
					packets++
					w.sendToClient(p)
				}
				w.sendToClient(packet)
			})
			if got := login(b, "alice", "wrong"); got.Outcome != auth.Reject {
				t.Errorf("the wrong password gives %+v", got)
			}
			r.requestCount() // the relay is done
			if got := b.servers[0].discards(tt.reason) - before; tt.reason != nil && got != packets {
				t.Errorf("%d packets were passed over because %v, want %d", got, tt.reason, packets)
			}
			if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
				t.Errorf("the right password gives %+v", got)
			}
		})
	}
	t.Run("another port", func(t *testing.T) {
		r.onResponse(func(w *relaySession, packet []byte) {
			w.sendFromOtherPort(accept(w))
			w.sendToClient(packet)
		})
		if got := login(b, "alice", "wrong"); got.Outcome != auth.Reject {
			t.Errorf("the wrong password gives %+v", got)
		}
		r.onResponse(func(w *relaySession, packet []byte) { w.sendToClient(accept(w)) }) // the same packet, so that it is known to be good
		if got := login(b, "alice", "wrong"); got.Outcome != auth.Accept {
			t.Errorf("what should have convinced gives %+v", got)
		}
	})
	t.Run("replayed", func(t *testing.T) {
		var old []byte
		r.onResponse(func(w *relaySession, packet []byte) {
			old = packet
			w.sendToClient(packet)
		})
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Fatalf("the right password gives %+v", got)
		}
		r.onResponse(func(w *relaySession, packet []byte) {
			again := slices.Clone(old)
			again[1] = packet[1]
			w.sendToClient(old)
			w.sendToClient(again)
			w.sendToClient(packet)
		})
		if got := login(b, "alice", "wrong"); got.Outcome != auth.Reject {
			t.Errorf("an old answer lets in: %+v", got)
		}
	})
}

func (s *radiusServer) discards(reason error) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.discarded[reason]
}

// What message_authenticator= says of servers that do not sign.
func TestMessageAuthenticatorPolicy(t *testing.T) {
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.old)
	reject := func(w *relaySession, packet []byte) { // behind what the server says, so that nobody waits for what does not come
		w.sendToClient(packet)
		w.sendToClient(respond(w.request, codec.CodeAccessReject, true, secret))
	}
	r.onResponse(reject)
	if got := login(testBackend(t, ruleArgs(r.addr)), "alice", "wonderland"); got.Outcome != auth.Reject {
		t.Errorf("require: an unsigned answer gives %+v", got)
	}
	sticky := testBackend(t, ruleArgs(r.addr, "message_authenticator=auto"))
	open := testBackend(t, ruleArgs(r.addr, "message_authenticator=optional"))
	for _, b := range []*Backend{sticky, open} {
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Errorf("auto and optional: an unsigned answer gives %+v", got)
		}
	}
	r.onResponse(func(w *relaySession, packet []byte) {
		w.sendToClient(respond(w.request, codec.CodeAccessAccept, true, secret))
	})
	for _, b := range []*Backend{sticky, open} {
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Errorf("a signed answer gives %+v", got)
		}
	}
	r.onResponse(reject)
	if got := login(sticky, "alice", "wonderland"); got.Outcome != auth.Reject {
		t.Errorf("auto: an unsigned answer of a server that has signed gives %+v", got)
	}
	if got := login(open, "alice", "wonderland"); got.Outcome != auth.Accept {
		t.Errorf("optional: an unsigned answer of a server that has signed gives %+v", got)
	}
}

// A server that accepts and does not know the password is no better than none.
func TestMSCHAPv2RequiresServerAuthentication(t *testing.T) {
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.strict)
	b := testBackend(t, ruleArgs(r.addr, "proto=mschapv2"))
	r.onResponse(func(w *relaySession, packet []byte) {
		w.sendToClient(respond(w.request, codec.CodeAccessAccept, true, secret))
	})
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "does not prove") {
		t.Errorf("without a proof: %+v", got)
	}
	r.onResponse(func(w *relaySession, packet []byte) {
		proof := "\x00\x00\x01\x37\x1a\x2d\x00S=" + strings.Repeat("0", 40)
		w.sendToClient(respond(w.request, codec.CodeAccessAccept, true, secret, rawAttribute(rfc2865.VendorSpecific_Type, proof)))
	})
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "does not prove") {
		t.Errorf("with a wrong proof: %+v", got)
	}
}

// Packets get lost, come late, and come twice.
func TestLoginSurvivesLossDelayAndDuplication(t *testing.T) {
	f := startFreeRADIUS(t, false)
	nth := func(n int, do func(w *relaySession, packet []byte)) func(w *relaySession, packet []byte) {
		seen := 0
		return func(w *relaySession, packet []byte) {
			if seen++; seen == n {
				do(w, packet)
			}
		}
	}
	type hook = func(w *relaySession, packet []byte)
	var held []byte
	for name, tt := range map[string]struct {
		request, answer hook
		requests        int
	}{
		"first request lost":       {nth(2, func(w *relaySession, p []byte) { w.up.Write(p) }), nil, 2},
		"two requests lost":        {nth(3, func(w *relaySession, p []byte) { w.up.Write(p) }), nil, 3},
		"first answer lost":        {nil, nth(2, func(w *relaySession, p []byte) { w.sendToClient(p) }), 2},
		"every request twice":      {func(w *relaySession, p []byte) { w.up.Write(p); w.up.Write(p) }, nil, 1},
		"every answer three times": {nil, func(w *relaySession, p []byte) { w.sendToClient(p); w.sendToClient(p); w.sendToClient(p) }, 1},
		"answer late": {func(w *relaySession, p []byte) { // until the request is sent again, which the server never sees
			if held != nil {
				w.sendToClient(held)
				return
			}
			w.up.Write(p)
		}, func(w *relaySession, p []byte) { held = p }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			r := startRelay(t, f.strict)
			r.onRequest(tt.request)
			r.onResponse(tt.answer)
			if got := login(testBackend(t, ruleArgs(r.addr, "timeout=20")), "alice", "wonderland"); got.Outcome != auth.Accept {
				t.Errorf("%+v", got)
			}
			if got := r.requestCount(); got < tt.requests { // a slow machine has one more sent
				t.Errorf("%d requests were sent, want %d", got, tt.requests)
			}
		})
	}
}

// Who does not answer is told of, and costs the time of the rule once; the next ones are told at once.
func TestUnresponsiveServerIsMarkedDown(t *testing.T) {
	black := loopback(t)
	b := testBackend(t, ruleArgs(black.LocalAddr().String(), "timeout=300ms", "retries=1"))
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "no answer in") {
		t.Fatalf("%+v", got)
	}
	s := b.servers[0]
	s.probeDue(time.Now())
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "taken for dead") {
		t.Errorf("while it is dead: %+v", got)
	}
	// The client may go before.
	ctx, cancel := context.WithCancel(context.Background())
	other := testBackend(t, ruleArgs(black.LocalAddr().String()))
	cancel()
	if got := other.Authenticate(ctx, auth.Credentials{User: "a", Password: "b"}); got.Outcome != auth.Unavailable {
		t.Errorf("after the client left: %+v", got)
	}
	if !other.servers[0].alive() {
		t.Error("a client that leaves makes the server dead")
	}
	// A wrong secret looks the same, but for what is said of it.
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.old)
	r.onResponse(func(w *relaySession, packet []byte) {
		w.sendToClient(respond(w.request, codec.CodeAccessAccept, true, "other"))
	})
	wrong := testBackend(t, ruleArgs(r.addr, "timeout=3"))
	if got := login(wrong, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "is the secret the same") {
		t.Errorf("with answers by another secret: %+v", got)
	}
}

// Health is a matter of what was heard, and when.
func TestServerHealthTransitions(t *testing.T) {
	s := newServer("h:1")
	c := &pendingRequest{serverConn: &serverConn{}}
	start := time.Now()
	s.recordResponse(false)
	if s.handleTimeout(c, start, time.Millisecond); !s.alive() {
		t.Error("dead, though it answered another request meanwhile")
	}
	if s.handleTimeout(c, time.Now(), time.Hour); !s.alive() {
		t.Error("dead, though nobody waited long")
	}
	s.lastResponse = start.Add(-time.Minute)
	down := s.downSignal()
	if s.handleTimeout(c, time.Now().Add(-time.Second), time.Second); s.alive() {
		t.Error("alive, though it was silent all the time")
	}
	select {
	case <-down:
	default:
		t.Error("who waits is not told that it is dead")
	}
	if s.downSignal() != nil {
		t.Error("who gives it a chance is told that it is dead")
	}
	now := time.Now()
	if !s.probeDue(now) || s.probeDue(now.Add(probeInterval-1)) || !s.probeDue(now.Add(probeInterval)) {
		t.Error("it has not one chance a second")
	}
	if s.recordResponse(false); !s.alive() || s.probeDue(now.Add(time.Hour)) {
		t.Error("dead after an answer")
	}
}

func TestRetransmitTimeouts(t *testing.T) {
	for range 100 {
		for _, tt := range []struct {
			within  time.Duration
			resends int
			first   time.Duration
		}{{5 * time.Second, 2, 5 * time.Second / 7}, {time.Minute, 3, time.Second}, {time.Second, 0, time.Second}, {0, 2, 0}} {
			all := retransmitTimeouts(tt.within, tt.resends)
			var sum time.Duration
			for _, w := range all {
				sum += w
			}
			if len(all) != tt.resends+1 || sum != tt.within {
				t.Fatalf("waits(%v, %d) = %v, %v in all", tt.within, tt.resends, all, sum)
			}
			if off := (all[0] - tt.first).Abs(); off > tt.first/10+1 {
				t.Fatalf("waits(%v, %d) = %v, want the first near %v", tt.within, tt.resends, all, tt.first)
			}
		}
	}
}

// loginLoad logs in all the time, from several clients, and counts what comes of it.
type loginLoad struct {
	accepted, failed atomic.Int64
	lastFailure      atomic.Value
	stop             chan struct{}
	clients          sync.WaitGroup
}

func startLoad(b *Backend) *loginLoad {
	l := &loginLoad{stop: make(chan struct{})}
	for range 8 {
		l.clients.Go(func() {
			for {
				select {
				case <-l.stop:
					return
				default:
				}
				if r := login(b, "alice", "wonderland"); r.Outcome == auth.Accept {
					l.accepted.Add(1)
				} else {
					l.failed.Add(1)
					l.lastFailure.Store(fmt.Sprintf("%v: %s", r.Outcome, r.Reason))
					time.Sleep(time.Millisecond) // what fails at once must not take the server's processor
				}
			}
		})
	}
	return l
}

func (l *loginLoad) stopAndWait() {
	close(l.stop)
	l.clients.Wait()
}

// waitFor polls a real condition.
//
// What it tells as the time that it took leaves out when the machine stood still.
func waitFor(t *testing.T, what string, is func() bool) (took time.Duration) {
	t.Helper()
	start := time.Now()
	for last := start; !is(); {
		time.Sleep(time.Millisecond)
		now := time.Now()
		took += min(now.Sub(last), 50*time.Millisecond)
		last = now
		if now.Sub(start) > time.Minute {
			t.Fatalf("after a minute not yet: %s", what)
		}
	}
	return took
}

func grows(n *atomic.Int64) func() bool {
	from := n.Load()
	return func() bool { return n.Load() > from }
}

func descriptors(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(all)
}

// A server that is killed or stopped in the middle of load is back within two seconds of its return, and nothing
// stays behind.
func TestRecoveryAfterServerFailure(t *testing.T) {
	f := startFreeRADIUS(t, true)
	kill := func() { f.Kill() } // f.Kill alone would be that of the process that runs now
	stop, wake := func() { f.Signal(syscall.SIGSTOP) }, func() { f.Signal(syscall.SIGCONT) }
	for name, d := range map[string]struct {
		die, live func()
		args      string
	}{
		"killed":            {kill, f.start, ruleArgs(f.strict)},
		"stopped":           {stop, wake, ruleArgs(f.strict)},
		"killed, over TLS":  {kill, f.start, f.ruleOverTLS()},
		"stopped, over TLS": {stop, wake, f.ruleOverTLS()},
	} {
		t.Run(name, func(t *testing.T) {
			goroutines, files := runtime.NumGoroutine(), descriptors(t)
			b := testBackend(t, d.args+",timeout=1")
			l := startLoad(b)
			waitFor(t, "logins", grows(&l.accepted))
			d.die()
			waitFor(t, "a login that fails", grows(&l.failed))
			waitFor(t, "the server taken for dead", func() bool { return !b.servers[0].alive() })
			d.live()
			if took := waitFor(t, "logins", grows(&l.accepted)); took > 20*time.Second {
				t.Errorf("logins work after %v", took)
			}
			waitFor(t, "the server taken for alive", b.servers[0].alive)
			l.stopAndWait()
			b.Close()
			waitFor(t, "no goroutine too many", func() bool { return runtime.NumGoroutine() <= goroutines })
			if got := descriptors(t); got > files {
				t.Errorf("%d descriptors are open, before %d", got, files)
			}
		})
	}
}

// While one of two servers is away the other one serves, and no login fails; the first is asked again when it is
// back.
func TestFailover(t *testing.T) {
	first, second := startFreeRADIUS(t, false), startFreeRADIUS(t, false)
	kill := func() { first.Kill() } // first.Kill alone would be that of the process that runs now
	for name, d := range map[string]struct {
		die, live func()
		status    string
	}{
		"killed":                      {kill, first.start, "off"},
		"killed, with Status-Server":  {kill, first.start, "on"},
		"stopped, with Status-Server": {func() { first.Signal(syscall.SIGSTOP) }, func() { first.Signal(syscall.SIGCONT) }, "on"},
	} {
		t.Run(name, func(t *testing.T) {
			b := testBackend(t, ruleArgs(first.strict+"|"+second.strict, "timeout=10", "status_server="+d.status))
			l := startLoad(b)
			waitFor(t, "logins", grows(&l.accepted))
			d.die()
			waitFor(t, "the server taken for dead", func() bool { return !b.servers[0].alive() })
			waitFor(t, "logins", grows(&l.accepted))
			d.live()
			if took := waitFor(t, "the server taken for alive", b.servers[0].alive); took > 20*time.Second {
				t.Errorf("it is asked again after %v", took)
			}
			waitFor(t, "logins", grows(&l.accepted))
			l.stopAndWait()
			if n := l.failed.Load(); n > 0 {
				t.Errorf("%d logins failed: %s", n, l.lastFailure.Load())
			}
		})
	}
}

func TestProbe(t *testing.T) {
	f := startFreeRADIUS(t, false)
	unusedAddr := testenv.Addr(t)
	for _, server := range []string{f.old, f.strict, unusedAddr + "|" + f.strict} {
		if err := testBackend(t, ruleArgs(server, "status_server=on")).Probe(context.Background()); err != nil {
			t.Errorf("%s: %v", server, err)
		}
	}
	if err := testBackend(t, ruleArgs(unusedAddr, "status_server=on", "timeout=300ms")).Probe(context.Background()); err == nil {
		t.Error("nobody is there, and answers")
	}
}

// Many logins at once share a few sockets.
func TestConcurrentLoginsShareSockets(t *testing.T) {
	f := startFreeRADIUS(t, false)
	logins := 10000
	if raceEnabled {
		logins = 4000 // the race detector ends above 8128 goroutines
	}
	b := testBackend(t, ruleArgs(f.strict, "timeout=60"))
	files, peak := descriptors(t), 0
	var accepted atomic.Int64
	var all sync.WaitGroup
	start := make(chan struct{})
	for range logins {
		all.Go(func() {
			<-start
			if r := login(b, "alice", "wonderland"); r.Outcome == auth.Accept {
				accepted.Add(1)
			} else {
				t.Errorf("%+v", r)
			}
		})
	}
	startTime := time.Now()
	close(start)
	done := make(chan struct{})
	go func() {
		all.Wait()
		close(done)
	}()
	for tick := time.NewTicker(10 * time.Millisecond); ; {
		select {
		case <-tick.C:
			peak = max(peak, descriptors(t))
			continue
		case <-done:
			tick.Stop()
		}
		break
	}
	t.Logf("%d logins in %v, %d descriptors more", logins, time.Since(startTime), peak-files)
	if got := accepted.Load(); got != int64(logins) {
		t.Errorf("%d of %d were accepted", got, logins)
	}
	if peak > files+16+2 {
		t.Errorf("%d descriptors were open, before %d", peak, files)
	}
}

// A crowd goes to a server as fast as it answers: its socket would lose what it gets at once. One that takes its time gets the
// rest nevertheless.
func TestLoginBurstDoesNotOverflowServer(t *testing.T) {
	const logins = 2*maxBurst + 10
	synctest.Test(t, func(t *testing.T) {
		var received atomic.Int64
		answer := make(chan struct{})
		s := newStreamServer(t, func(peer net.Conn) {
			var requests [][]byte
			for range logins {
				request, err := readStreamPacket(peer, make([]byte, maxPacketLen))
				if err != nil {
					t.Error(err)
					return
				}
				requests = append(requests, request)
				received.Add(1)
			}
			<-answer
			for _, request := range requests {
				peer.Write(respond(request, codec.CodeAccessAccept, true, tlsSecret))
			}
			serveAccepts(peer)
		})
		var all sync.WaitGroup
		burst := func() {
			for range logins {
				all.Go(func() {
					if _, _, err := s.roundTrip(t.Context(), 10*time.Second, s.statusRequest); err != nil {
						t.Error(err)
					}
				})
			}
		}
		burst()
		for _, want := range []int64{maxBurst, 2 * maxBurst, logins} {
			synctest.Wait()
			if got := received.Load(); got != want {
				t.Errorf("a server that says nothing has %d requests, want %d", got, want)
			}
			time.Sleep(burstWindow)
		}
		close(answer)
		all.Wait()
		startTime := time.Now()
		burst()
		all.Wait()
		if took := time.Since(startTime); took > 0 {
			t.Errorf("a server that answers at once is kept waiting for %v", took)
		}
	})
}

// A socket that nobody needs is closed, and the next login opens another.
func TestIdleSocketIsClosed(t *testing.T) {
	f := startFreeRADIUS(t, false)
	b := testBackend(t, ruleArgs(f.strict))
	s := b.servers[0]
	for range 2 {
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Fatalf("%+v", got)
		}
		s.mu.Lock()
		s.conns[0].conn.SetReadDeadline(time.Now()) // as after a long time
		s.mu.Unlock()
		waitFor(t, "the socket closed", func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			return len(s.conns) == 0
		})
	}
}

func TestOverTLS(t *testing.T) {
	f := startFreeRADIUS(t, true)
	args := f.ruleOverTLS()
	b := testBackend(t, args+",status_server=on")
	for password, want := range map[string]auth.Outcome{"wonderland": auth.Accept, "wrong": auth.Reject} {
		if got := login(b, "alice", password); got.Outcome != want {
			t.Errorf("%s: %+v", password, got)
		}
	}
	if err := b.Probe(context.Background()); err != nil {
		t.Error(err)
	}
	var many sync.WaitGroup
	for range 300 { // more than one connection has identifiers for
		many.Go(func() {
			if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
				t.Errorf("%+v", got)
			}
		})
	}
	many.Wait()
	f.Kill()
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable {
		t.Errorf("with the server dead: %+v", got)
	}
	f.start()
	waitFor(t, "logins", func() bool { return login(b, "alice", "wonderland").Outcome == auth.Accept })
	for name, args := range map[string]string{
		"another CA":     strings.Replace(args, "ca.pem", "stranger.pem", 1),
		"no certificate": "realm=R,timeout=2,server=" + f.tls + ",transport=tls,ca=" + filepath.Join(f.dir, "ca.pem"),
		"another name":   strings.Replace(args, "127.0.0.1:", "localhost:", 1),
	} {
		if got := login(testBackend(t, args), "alice", "wonderland"); got.Outcome != auth.Unavailable {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// newStreamServer is a server whose connections are pipes. Each is used by the next of ends, the last by all that follow.
func newStreamServer(t *testing.T, ends ...func(peer net.Conn)) *radiusServer {
	s := newServer("h:1")
	s.stream, s.secret = true, []byte(tlsSecret)
	var all []net.Conn
	var running sync.WaitGroup
	s.dial = func(context.Context) (net.Conn, error) {
		local, peer := net.Pipe()
		end := ends[min(len(all), len(ends)-1)]
		all = append(all, peer)
		running.Go(func() { end(peer) })
		return local, nil
	}
	t.Cleanup(func() {
		for _, peer := range all {
			peer.Close()
		}
		s.close()
		running.Wait()
	})
	return s
}

// serveAccepts is an end that does as a server should.
func serveAccepts(peer net.Conn) {
	buf := make([]byte, maxPacketLen)
	for {
		request, err := readStreamPacket(peer, buf)
		if err != nil {
			return
		}
		peer.Write(respond(request, codec.CodeAccessAccept, true, tlsSecret))
	}
}

// A connection that leads nowhere is given up, with its server; the next one may lead somewhere.
func TestUnresponsiveConnectionIsReplaced(t *testing.T) {
	s := newStreamServer(t, func(peer net.Conn) { io.Copy(io.Discard, peer) }, serveAccepts)
	if _, _, err := s.roundTrip(context.Background(), time.Second, s.statusRequest); err == nil || s.alive() {
		t.Errorf("a silent connection answers: %v", err)
	}
	if _, _, err := s.roundTrip(context.Background(), 10*time.Second, s.statusRequest); err != nil || !s.alive() {
		t.Errorf("the next connection: %v", err)
	}
}

// A connection that the server has closed costs no login; nor does one that ends before a request is on it.
func TestRequestIsRetriedOnClosedConnection(t *testing.T) {
	s := newStreamServer(t, func(peer net.Conn) {
		readStreamPacket(peer, make([]byte, maxPacketLen))
		peer.Close()
	}, serveAccepts)
	if _, _, err := s.roundTrip(context.Background(), 10*time.Second, s.statusRequest); err != nil {
		t.Errorf("the next connection is not asked: %v", err)
	}
	c := s.takeFreeID()
	s.closeConn(c.serverConn, io.EOF)
	if err := s.markPending(c); !errors.Is(err, errConnClosed) {
		t.Errorf("a request waits on a connection that has ended: %v", err)
	}
}

// What is no packet ends a connection: nobody knows where the next one begins.
func TestFramingErrorClosesConnection(t *testing.T) {
	s := newStreamServer(t, func(peer net.Conn) {
		readStreamPacket(peer, make([]byte, maxPacketLen))
		peer.Write([]byte{2, 0, 0, 1})
		io.Copy(io.Discard, peer)
	}, serveAccepts)
	if _, _, err := s.roundTrip(context.Background(), 10*time.Second, s.statusRequest); err != nil {
		t.Errorf("the next connection is not asked: %v", err)
	}
}
