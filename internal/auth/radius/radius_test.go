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

// rule is the arguments for a server, with more of them.
func rule(server string, more ...string) string {
	return "realm=R,server=" + server + "," + strings.Join(append(more, "secret="+secret), ",")
}

func TestEveryProtocol(t *testing.T) {
	f := startFreeRADIUS(t, false)
	for _, proto := range []string{"pap", "chap", "mschapv2"} {
		for port, b := range map[string]*Backend{
			"strict": testBackend(t, rule(f.strict, "proto="+proto, "groups=class|filter-id")),
			"old":    testBackend(t, rule(f.old, "proto="+proto, "groups=class|filter-id", "message_authenticator=auto")),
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
func TestMenu(t *testing.T) {
	f := startFreeRADIUS(t, false)
	nobody := testenv.Addr(t)
	stack := auth.New(auth.Config{})
	t.Cleanup(func() { stack.Close() })
	for _, tt := range []struct {
		args, user, password string
		status               int
		body                 string
	}{
		{rule(f.strict, "groups=class"), "carol", "hunter2", 200, "[carol staff,ops]"},
		{rule(f.strict), "carol", "hunter3", 401, "Unauthorized"},
		{rule(nobody), "carol", "hunter2", 503, ""},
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
func TestEachClientIsAskedFor(t *testing.T) {
	r := startRelay(t, startFreeRADIUS(t, false).strict)
	stack := auth.New(auth.Config{})
	t.Cleanup(func() { stack.Close() })
	rules := []router.Rule{{Table: "route", Kind: router.Run, Action: "radius:" + rule(r.addr, "retries=0"), Where: "app.ini:1"}, {Table: "route", Kind: router.Run, Action: "return:204", Where: "app.ini:2"}}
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
		if want := []int{1, 1, 2}[i]; w.Code != 204 || r.asked() != want {
			t.Errorf("from %s: %d, and the server was asked %d times, want %d", from, w.Code, r.asked(), want)
		}
	}
}

func TestSettings(t *testing.T) {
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
		rule("h:1"): 0,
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
func TestForgeries(t *testing.T) {
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.strict)
	b := testBackend(t, rule(r.addr, "retries=0"))
	accept := func(w *way) []byte { return respond(w.request, codec.CodeAccessAccept, true, secret) }
	for name, tt := range map[string]struct {
		forge func(w *way, packet []byte) [][]byte
		why   error // counted for each packet; nil: the kernel keeps it away
	}{
		"code flipped": {func(w *way, packet []byte) [][]byte {
			packet[0] = byte(codec.CodeAccessAccept)
			return [][]byte{packet}
		}, errForged},
		"code flipped, and hashed again": {func(w *way, packet []byte) [][]byte {
			packet[0] = byte(codec.CodeAccessAccept)
			return [][]byte{rehash(packet, w.request, secret)}
		}, errSignature},
		"hashed, and not signed": {func(w *way, packet []byte) [][]byte {
			return [][]byte{respond(w.request, codec.CodeAccessAccept, false, secret)}
		}, errUnsigned},
		"another secret": {func(w *way, packet []byte) [][]byte {
			return [][]byte{respond(w.request, codec.CodeAccessAccept, true, "guessed")}
		}, errForged},
		"another identifier": {func(w *way, packet []byte) [][]byte {
			p := accept(w)
			p[1]++
			return [][]byte{rehash(p, w.request, secret)}
		}, errStray},
		"cut": {func(w *way, packet []byte) [][]byte {
			p := accept(w)
			return [][]byte{p[:len(p)-1], p[:20], p[:1], {}}
		}, nil},
		"the request": {func(w *way, packet []byte) [][]byte { return [][]byte{w.request} }, errForged},
	} {
		t.Run(name, func(t *testing.T) {
			before := b.servers[0].discards(tt.why)
			packets := 0
			r.onAnswer(func(w *way, packet []byte) {
				for _, p := range tt.forge(w, slices.Clone(packet)) {
					packets++
					w.back(p)
				}
				w.back(packet)
			})
			if got := login(b, "alice", "wrong"); got.Outcome != auth.Reject {
				t.Errorf("the wrong password gives %+v", got)
			}
			r.asked() // the relay is done
			if got := b.servers[0].discards(tt.why) - before; tt.why != nil && got != packets {
				t.Errorf("%d packets were passed over because %v, want %d", got, tt.why, packets)
			}
			if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
				t.Errorf("the right password gives %+v", got)
			}
		})
	}
	t.Run("another port", func(t *testing.T) {
		r.onAnswer(func(w *way, packet []byte) {
			w.backFromElsewhere(accept(w))
			w.back(packet)
		})
		if got := login(b, "alice", "wrong"); got.Outcome != auth.Reject {
			t.Errorf("the wrong password gives %+v", got)
		}
		r.onAnswer(func(w *way, packet []byte) { w.back(accept(w)) }) // the same packet, so that it is known to be good
		if got := login(b, "alice", "wrong"); got.Outcome != auth.Accept {
			t.Errorf("what should have convinced gives %+v", got)
		}
	})
	t.Run("replayed", func(t *testing.T) {
		var old []byte
		r.onAnswer(func(w *way, packet []byte) {
			old = packet
			w.back(packet)
		})
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Fatalf("the right password gives %+v", got)
		}
		r.onAnswer(func(w *way, packet []byte) {
			again := slices.Clone(old)
			again[1] = packet[1]
			w.back(old)
			w.back(again)
			w.back(packet)
		})
		if got := login(b, "alice", "wrong"); got.Outcome != auth.Reject {
			t.Errorf("an old answer lets in: %+v", got)
		}
	})
}

func (s *server) discards(why error) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.discarded[why]
}

// What message_authenticator= says of servers that do not sign.
func TestSigning(t *testing.T) {
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.old)
	reject := func(w *way, packet []byte) { // behind what the server says, so that nobody waits for what does not come
		w.back(packet)
		w.back(respond(w.request, codec.CodeAccessReject, true, secret))
	}
	r.onAnswer(reject)
	if got := login(testBackend(t, rule(r.addr)), "alice", "wonderland"); got.Outcome != auth.Reject {
		t.Errorf("require: an unsigned answer gives %+v", got)
	}
	sticky := testBackend(t, rule(r.addr, "message_authenticator=auto"))
	open := testBackend(t, rule(r.addr, "message_authenticator=optional"))
	for _, b := range []*Backend{sticky, open} {
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Errorf("auto and optional: an unsigned answer gives %+v", got)
		}
	}
	r.onAnswer(func(w *way, packet []byte) { w.back(respond(w.request, codec.CodeAccessAccept, true, secret)) })
	for _, b := range []*Backend{sticky, open} {
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Errorf("a signed answer gives %+v", got)
		}
	}
	r.onAnswer(reject)
	if got := login(sticky, "alice", "wonderland"); got.Outcome != auth.Reject {
		t.Errorf("auto: an unsigned answer of a server that has signed gives %+v", got)
	}
	if got := login(open, "alice", "wonderland"); got.Outcome != auth.Accept {
		t.Errorf("optional: an unsigned answer of a server that has signed gives %+v", got)
	}
}

// A server that accepts and does not know the password is no better than none.
func TestServerProvesThePassword(t *testing.T) {
	f := startFreeRADIUS(t, false)
	r := startRelay(t, f.strict)
	b := testBackend(t, rule(r.addr, "proto=mschapv2"))
	r.onAnswer(func(w *way, packet []byte) { w.back(respond(w.request, codec.CodeAccessAccept, true, secret)) })
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "does not prove") {
		t.Errorf("without a proof: %+v", got)
	}
	r.onAnswer(func(w *way, packet []byte) {
		proof := "\x00\x00\x01\x37\x1a\x2d\x00S=" + strings.Repeat("0", 40)
		w.back(respond(w.request, codec.CodeAccessAccept, true, secret, attribute(rfc2865.VendorSpecific_Type, proof)))
	})
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "does not prove") {
		t.Errorf("with a wrong proof: %+v", got)
	}
}

// Packets get lost, come late, and come twice.
func TestBadNetwork(t *testing.T) {
	f := startFreeRADIUS(t, false)
	nth := func(n int, do func(w *way, packet []byte)) func(w *way, packet []byte) {
		seen := 0
		return func(w *way, packet []byte) {
			if seen++; seen == n {
				do(w, packet)
			}
		}
	}
	type hook = func(w *way, packet []byte)
	var held []byte
	for name, tt := range map[string]struct {
		request, answer hook
		requests        int
	}{
		"first request lost":       {nth(2, func(w *way, p []byte) { w.up.Write(p) }), nil, 2},
		"two requests lost":        {nth(3, func(w *way, p []byte) { w.up.Write(p) }), nil, 3},
		"first answer lost":        {nil, nth(2, func(w *way, p []byte) { w.back(p) }), 2},
		"every request twice":      {func(w *way, p []byte) { w.up.Write(p); w.up.Write(p) }, nil, 1},
		"every answer three times": {nil, func(w *way, p []byte) { w.back(p); w.back(p); w.back(p) }, 1},
		"answer late": {func(w *way, p []byte) { // until the request is sent again, which the server never sees
			if held != nil {
				w.back(held)
				return
			}
			w.up.Write(p)
		}, func(w *way, p []byte) { held = p }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			r := startRelay(t, f.strict)
			r.onRequest(tt.request)
			r.onAnswer(tt.answer)
			if got := login(testBackend(t, rule(r.addr, "timeout=20")), "alice", "wonderland"); got.Outcome != auth.Accept {
				t.Errorf("%+v", got)
			}
			if got := r.asked(); got < tt.requests { // a slow machine has one more sent
				t.Errorf("%d requests were sent, want %d", got, tt.requests)
			}
		})
	}
}

// Who does not answer is told of, and costs the time of the rule once; the next ones are told at once.
func TestNobodyAnswers(t *testing.T) {
	black := loopback(t)
	b := testBackend(t, rule(black.LocalAddr().String(), "timeout=300ms", "retries=1"))
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "no answer in") {
		t.Fatalf("%+v", got)
	}
	s := b.servers[0]
	s.chance(time.Now())
	if got := login(b, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "taken for dead") {
		t.Errorf("while it is dead: %+v", got)
	}
	// The client may go before.
	ctx, cancel := context.WithCancel(context.Background())
	other := testBackend(t, rule(black.LocalAddr().String()))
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
	r.onAnswer(func(w *way, packet []byte) { w.back(respond(w.request, codec.CodeAccessAccept, true, "other")) })
	wrong := testBackend(t, rule(r.addr, "timeout=3"))
	if got := login(wrong, "alice", "wonderland"); got.Outcome != auth.Unavailable || !strings.Contains(got.Reason, "is the secret the same") {
		t.Errorf("with answers by another secret: %+v", got)
	}
}

// Health is a matter of what was heard, and when.
func TestHealth(t *testing.T) {
	s := newServer("h:1")
	c := &call{line: &line{}}
	start := time.Now()
	s.hear(false)
	if s.silent(c, start, time.Millisecond); !s.alive() {
		t.Error("dead, though it answered another request meanwhile")
	}
	if s.silent(c, time.Now(), time.Hour); !s.alive() {
		t.Error("dead, though nobody waited long")
	}
	s.heard = start.Add(-time.Minute)
	down := s.whileAlive()
	if s.silent(c, time.Now().Add(-time.Second), time.Second); s.alive() {
		t.Error("alive, though it was silent all the time")
	}
	select {
	case <-down:
	default:
		t.Error("who waits is not told that it is dead")
	}
	if s.whileAlive() != nil {
		t.Error("who gives it a chance is told that it is dead")
	}
	now := time.Now()
	if !s.chance(now) || s.chance(now.Add(tryEvery-1)) || !s.chance(now.Add(tryEvery)) {
		t.Error("it has not one chance a second")
	}
	if s.hear(false); !s.alive() || s.chance(now.Add(time.Hour)) {
		t.Error("dead after an answer")
	}
}

func TestWaits(t *testing.T) {
	for range 100 {
		for _, tt := range []struct {
			within  time.Duration
			resends int
			first   time.Duration
		}{{5 * time.Second, 2, 5 * time.Second / 7}, {time.Minute, 3, time.Second}, {time.Second, 0, time.Second}, {0, 2, 0}} {
			all := waits(tt.within, tt.resends)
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

// load logs in all the time, from several clients, and counts what comes of it.
type load struct {
	accepted, failed atomic.Int64
	why              atomic.Value
	stop             chan struct{}
	clients          sync.WaitGroup
}

func startLoad(b *Backend) *load {
	l := &load{stop: make(chan struct{})}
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
					l.why.Store(fmt.Sprintf("%v: %s", r.Outcome, r.Reason))
					time.Sleep(time.Millisecond) // what fails at once must not take the server's processor
				}
			}
		})
	}
	return l
}

func (l *load) end() {
	close(l.stop)
	l.clients.Wait()
}

// until polls a real condition.
//
// What it tells as the time that it took leaves out when the machine stood still.
func until(t *testing.T, what string, is func() bool) (took time.Duration) {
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
func TestServerDies(t *testing.T) {
	f := startFreeRADIUS(t, true)
	kill := func() { f.Kill() } // f.Kill alone would be that of the process that runs now
	stop, wake := func() { f.Signal(syscall.SIGSTOP) }, func() { f.Signal(syscall.SIGCONT) }
	for name, d := range map[string]struct {
		die, live func()
		args      string
	}{
		"killed":            {kill, f.start, rule(f.strict)},
		"stopped":           {stop, wake, rule(f.strict)},
		"killed, over TLS":  {kill, f.start, f.ruleOverTLS()},
		"stopped, over TLS": {stop, wake, f.ruleOverTLS()},
	} {
		t.Run(name, func(t *testing.T) {
			goroutines, files := runtime.NumGoroutine(), descriptors(t)
			b := testBackend(t, d.args+",timeout=1")
			l := startLoad(b)
			until(t, "logins", grows(&l.accepted))
			d.die()
			until(t, "a login that fails", grows(&l.failed))
			until(t, "the server taken for dead", func() bool { return !b.servers[0].alive() })
			d.live()
			if took := until(t, "logins", grows(&l.accepted)); took > 20*time.Second {
				t.Errorf("logins work after %v", took)
			}
			until(t, "the server taken for alive", b.servers[0].alive)
			l.end()
			b.Close()
			until(t, "no goroutine too many", func() bool { return runtime.NumGoroutine() <= goroutines })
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
			b := testBackend(t, rule(first.strict+"|"+second.strict, "timeout=10", "status_server="+d.status))
			l := startLoad(b)
			until(t, "logins", grows(&l.accepted))
			d.die()
			until(t, "the server taken for dead", func() bool { return !b.servers[0].alive() })
			until(t, "logins", grows(&l.accepted))
			d.live()
			if took := until(t, "the server taken for alive", b.servers[0].alive); took > 20*time.Second {
				t.Errorf("it is asked again after %v", took)
			}
			until(t, "logins", grows(&l.accepted))
			l.end()
			if n := l.failed.Load(); n > 0 {
				t.Errorf("%d logins failed: %s", n, l.why.Load())
			}
		})
	}
}

func TestProbe(t *testing.T) {
	f := startFreeRADIUS(t, false)
	nobody := testenv.Addr(t)
	for _, server := range []string{f.old, f.strict, nobody + "|" + f.strict} {
		if err := testBackend(t, rule(server, "status_server=on")).Probe(context.Background()); err != nil {
			t.Errorf("%s: %v", server, err)
		}
	}
	if err := testBackend(t, rule(nobody, "status_server=on", "timeout=300ms")).Probe(context.Background()); err == nil {
		t.Error("nobody is there, and answers")
	}
}

// Many logins at once share a few sockets.
func TestTenThousandAtOnce(t *testing.T) {
	f := startFreeRADIUS(t, false)
	logins := 10000
	if raceEnabled {
		logins = 4000 // the race detector ends above 8128 goroutines
	}
	b := testBackend(t, rule(f.strict, "timeout=60"))
	files, most := descriptors(t), 0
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
	began := time.Now()
	close(start)
	done := make(chan struct{})
	go func() {
		all.Wait()
		close(done)
	}()
	for tick := time.NewTicker(10 * time.Millisecond); ; {
		select {
		case <-tick.C:
			most = max(most, descriptors(t))
			continue
		case <-done:
			tick.Stop()
		}
		break
	}
	t.Logf("%d logins in %v, %d descriptors more", logins, time.Since(began), most-files)
	if got := accepted.Load(); got != int64(logins) {
		t.Errorf("%d of %d were accepted", got, logins)
	}
	if most > files+16+2 {
		t.Errorf("%d descriptors were open, before %d", most, files)
	}
}

// A crowd goes to a server as fast as it answers: its socket would lose what it gets at once. One that takes its time gets the
// rest nevertheless.
func TestCrowd(t *testing.T) {
	const logins = 2*mostRecent + 10
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		answer := make(chan struct{})
		s := streams(t, func(far net.Conn) {
			var requests [][]byte
			for range logins {
				request, err := framed(far, make([]byte, mostLength))
				if err != nil {
					t.Error(err)
					return
				}
				requests = append(requests, request)
				asked.Add(1)
			}
			<-answer
			for _, request := range requests {
				far.Write(respond(request, codec.CodeAccessAccept, true, tlsSecret))
			}
			answers(far)
		})
		var all sync.WaitGroup
		crowd := func() {
			for range logins {
				all.Go(func() {
					if _, _, err := s.ask(t.Context(), 10*time.Second, s.statusRequest); err != nil {
						t.Error(err)
					}
				})
			}
		}
		crowd()
		for _, want := range []int64{mostRecent, 2 * mostRecent, logins} {
			synctest.Wait()
			if got := asked.Load(); got != want {
				t.Errorf("a server that says nothing has %d requests, want %d", got, want)
			}
			time.Sleep(recentFor)
		}
		close(answer)
		all.Wait()
		began := time.Now()
		crowd()
		all.Wait()
		if took := time.Since(began); took > 0 {
			t.Errorf("a server that answers at once is kept waiting for %v", took)
		}
	})
}

// A socket that nobody needs is closed, and the next login opens another.
func TestIdle(t *testing.T) {
	f := startFreeRADIUS(t, false)
	b := testBackend(t, rule(f.strict))
	s := b.servers[0]
	for range 2 {
		if got := login(b, "alice", "wonderland"); got.Outcome != auth.Accept {
			t.Fatalf("%+v", got)
		}
		s.mu.Lock()
		s.lines[0].conn.SetReadDeadline(time.Now()) // as after a long time
		s.mu.Unlock()
		until(t, "the socket closed", func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			return len(s.lines) == 0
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
	until(t, "logins", func() bool { return login(b, "alice", "wonderland").Outcome == auth.Accept })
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

// streams is a server whose connections are pipes. Each is used by the next of ends, the last by all that follow.
func streams(t *testing.T, ends ...func(far net.Conn)) *server {
	s := newServer("h:1")
	s.stream, s.secret = true, []byte(tlsSecret)
	var all []net.Conn
	var running sync.WaitGroup
	s.dial = func(context.Context) (net.Conn, error) {
		near, far := net.Pipe()
		end := ends[min(len(all), len(ends)-1)]
		all = append(all, far)
		running.Go(func() { end(far) })
		return near, nil
	}
	t.Cleanup(func() {
		for _, far := range all {
			far.Close()
		}
		s.close()
		running.Wait()
	})
	return s
}

// answers is an end that does as a server should.
func answers(far net.Conn) {
	buf := make([]byte, mostLength)
	for {
		request, err := framed(far, buf)
		if err != nil {
			return
		}
		far.Write(respond(request, codec.CodeAccessAccept, true, tlsSecret))
	}
}

// A connection that leads nowhere is given up, with its server; the next one may lead somewhere.
func TestSilentConnection(t *testing.T) {
	s := streams(t, func(far net.Conn) { io.Copy(io.Discard, far) }, answers)
	if _, _, err := s.ask(context.Background(), time.Second, s.statusRequest); err == nil || s.alive() {
		t.Errorf("a silent connection answers: %v", err)
	}
	if _, _, err := s.ask(context.Background(), 10*time.Second, s.statusRequest); err != nil || !s.alive() {
		t.Errorf("the next connection: %v", err)
	}
}

// A connection that the server has closed costs no login; nor does one that ends before a request is on it.
func TestClosedConnection(t *testing.T) {
	s := streams(t, func(far net.Conn) {
		framed(far, make([]byte, mostLength))
		far.Close()
	}, answers)
	if _, _, err := s.ask(context.Background(), 10*time.Second, s.statusRequest); err != nil {
		t.Errorf("the next connection is not asked: %v", err)
	}
	c := s.take()
	s.cut(c.line, io.EOF)
	if err := s.await(c); !errors.Is(err, errCut) {
		t.Errorf("a request waits on a connection that has ended: %v", err)
	}
}

// What is no packet ends a connection: nobody knows where the next one begins.
func TestGarbledConnection(t *testing.T) {
	s := streams(t, func(far net.Conn) {
		framed(far, make([]byte, mostLength))
		far.Write([]byte{2, 0, 0, 1})
		io.Copy(io.Discard, far)
	}, answers)
	if _, _, err := s.ask(context.Background(), 10*time.Second, s.statusRequest); err != nil {
		t.Errorf("the next connection is not asked: %v", err)
	}
}
