package auth

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/suggest"
	"github.com/cohortd/cohort/router"
)

// Throttle says how many failed logins are borne. Those that succeed are not counted. The zero Throttle bears
// all.
type Throttle struct {
	IP   Limit // from one address; of IPv6 from one /64, which is what one client has
	User Limit // as one user, from wherever
	Pair Limit // as one user from one address

	// Ban is how long logins are turned away once the limit IP or Pair is reached. User alone bans nobody, or
	// strangers could keep a user out: it lets a login through after a second, then two, and so on up to a minute.
	Ban     time.Duration
	Cluster bool // failures on other nodes count too
}

// Limit is a number of failures within a time, counted in windows of that length; 0 is no limit.
type Limit struct {
	Failures int64
	Within   time.Duration
}

// DefaultThrottle is what is borne where nobody says other, as ParseThrottle reads it.
const DefaultThrottle = "ip=20/60,user=10/300,pair=5/300,ban=300,scope=cluster"

// DefaultBan is the Ban of a Throttle that says none.
const DefaultBan = 300 * time.Second

const (
	longestSlow   = time.Minute
	longestWithin = 24 * time.Hour     // what is counted is kept in memory until then
	mostTried     = 100_000            // addresses, users and pairs that are counted at once
	longestAtHome = 7 * 24 * time.Hour // that a login says where a user is to be expected
)

// ParseThrottle reads "ip=20/60,user=10/300,pair=5/300,ban=300,scope=cluster": failures and seconds. What is
// left out is not limited; scope is node or cluster, and cluster when left out; "off" is no limit at all.
func ParseThrottle(text string) (Throttle, error) {
	t := Throttle{Ban: DefaultBan, Cluster: true}
	if text == "off" {
		return Throttle{}, nil
	}
	known := []string{"ip", "user", "pair", "ban", "scope"}
	seen := map[string]bool{}
	var errs []error
	for _, item := range router.Items(text, ',') {
		key, value, _ := strings.Cut(strings.TrimSpace(item), "=")
		if seen[key] {
			errs = append(errs, fmt.Errorf("%s= is there twice", key))
		}
		seen[key] = true
		switch key {
		case "ip":
			errs = append(errs, t.IP.parse(item, value))
		case "user":
			errs = append(errs, t.User.parse(item, value))
		case "pair":
			errs = append(errs, t.Pair.parse(item, value))
		case "ban":
			errs = append(errs, Seconds(map[string]string{key: value}, key, &t.Ban))
		case "scope":
			t.Cluster = value == "cluster"
			if !t.Cluster && value != "node" {
				errs = append(errs, fmt.Errorf("%s: it is node or cluster", item))
			}
		default:
			near, ok := suggest.Nearest(key, known, 2)
			if !ok {
				near = strings.Join(known, "=, ")
			}
			errs = append(errs, fmt.Errorf("there is no key %s=; did you mean %s=?", key, near))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return t, err
	}
	return t, t.check()
}

// check refuses what would throttle nothing, where off says so in one word.
func (t Throttle) check() error {
	switch {
	case t.IP == Limit{} && t.User == Limit{} && t.Pair == Limit{}:
		return errors.New("nothing is limited: write off, or some of ip=20/60,user=10/300,pair=5/300")
	case t.Ban == 0:
		return errors.New("ban=0: nobody would be turned away by ip= and pair=; leave them out instead")
	}
	return nil
}

func (l *Limit) parse(item, value string) error {
	failures, seconds, _ := strings.Cut(value, "/")
	n, err := strconv.ParseUint(failures, 10, 31)
	s, secondsErr := strconv.ParseUint(seconds, 10, 31)
	if err != nil || secondsErr != nil || n == 0 || s == 0 {
		return fmt.Errorf("%s: it is FAILURES/SECONDS, such as 5/300", item)
	}
	if *l = (Limit{int64(n), time.Duration(s) * time.Second}); l.Within > longestWithin {
		return fmt.Errorf("%s: failures are counted for %d seconds at most", item, longestWithin/time.Second)
	}
	return nil
}

// throttle counts failures under MACs: no user's name stays in memory, or in what the nodes share. What this
// node has seen decides at once; what others saw is added as it comes.
type throttle struct {
	rules  []rule
	keyed  *keyed
	shared Shared // nil: this node counts alone

	mu    sync.Mutex
	tried expiring[mac, tries]
	homes expiring[mac, struct{}] // where users have logged in lately

	turned [3]atomic.Uint64 // logins that were turned away, by rule; see ThrottleStats
	bans   atomic.Uint64
}

// rule is one limit.
type rule struct {
	Limit
	number        int // in ThrottleStats
	name          string
	byNet, byUser bool
	bans          bool                           // its penalty is a ban, which is that of all nodes
	penalty       func(over int64) time.Duration // what reaching the limit costs, and over failures more
}

// tries is what is known of one address, user or pair.
type tries struct {
	window int64     // number of the window that is counted
	count  int64     // failures in it, on this node
	noted  int64     // failures in it, on this node or on all, that until accounts for
	until  time.Time // nobody is asked before
}

func newThrottle(limits Throttle) *throttle {
	t := &throttle{keyed: newKeyed(randomKey()), tried: newExpiring[mac, tries](mostTried), homes: newExpiring[mac, struct{}](mostTried)}
	ban := func(int64) time.Duration { return limits.Ban }
	for i, r := range []rule{
		{Limit: limits.IP, name: "ip", byNet: true, bans: true, penalty: ban},
		{Limit: limits.User, name: "user", byUser: true, penalty: slower},
		{Limit: limits.Pair, name: "pair", byNet: true, byUser: true, bans: true, penalty: ban},
	} {
		if r.number = i; r.Failures > 0 {
			t.rules = append(t.rules, r)
		}
	}
	return t
}

func slower(over int64) time.Duration { return min(time.Second<<min(over, 6), longestSlow) }

// client is who failures are counted for; what is empty is not told apart, and so not counted.
type client struct {
	net, user string
	home      bool // the user has logged in from there lately: what others try as the user does not count for this one
}

func clientOf(c Credentials) client { return client{net: networkOf(c.Remote), user: folded(c.User)} }

// home names the places where users have logged in.
var home = rule{name: "home", byNet: true, byUser: true}

// succeeded remembers where a user has logged in.
func (t *throttle) succeeded(c Credentials) {
	if len(t.rules) == 0 {
		return
	}
	if key, ok := home.mac(t.keyed, clientOf(c)); ok {
		now := time.Now()
		t.mu.Lock()
		defer t.mu.Unlock()
		t.homes.put(key, struct{}{}, now.Add(longestAtHome))
	}
}

func (t *throttle) isAtHome(c client) bool {
	key, ok := home.mac(t.keyed, c)
	if !ok {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok = t.homes.get(key, time.Now())
	return ok
}

// networkOf is what one client has: an address of IPv4, a /64 of IPv6. What comes from this machine comes by a
// server in front, most likely, and one client's failures must not be those of all.
func networkOf(remote string) string {
	addr, err := netip.ParseAddr(remote)
	switch {
	case err != nil || addr.Unmap().IsLoopback():
		return ""
	case addr.Is4():
		return remote // there is one way to write it
	case addr.Is4In6():
		return addr.Unmap().String()
	}
	net, _ := addr.Prefix(64) // it never fails for IPv6
	return net.String()
}

// folded is a name in the one spelling that it is counted under: a directory may take several.
func folded(user string) string { return strings.ToLower(strings.TrimSpace(user)) }

// mac is what a client is counted under by the rule.
func (r *rule) mac(k *keyed, c client) (m mac, ok bool) {
	if r.byNet && c.net == "" || r.byUser && c.user == "" {
		return m, false
	}
	if !r.byNet && !c.home {
		c.net = ""
	}
	if !r.byUser {
		c.user = ""
	}
	return k.sum(r.name, c.net, c.user), true
}

// held is what a login is turned away by.
type held struct {
	rule  *rule
	wait  time.Duration // 0: it is not
	began bool          // just now
}

// check says whether a login must wait.
func (t *throttle) check(c Credentials) held {
	if len(t.rules) == 0 || t.shared == nil && t.empty() {
		return held{}
	}
	return t.count(clientOf(c), 0)
}

// failed counts a failure, and says whether further logins must wait.
func (t *throttle) failed(c Credentials) held { return t.count(clientOf(c), 1) }

func (t *throttle) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.tried.len() == 0
}

// count counts failures by every rule, and gives the one that makes the client wait longest.
func (t *throttle) count(c client, failures int64) (worst held) {
	now, split := time.Now(), t.split()
	c.home = t.isAtHome(c)
	for i := range t.rules {
		r := &t.rules[i]
		key, ok := r.mac(t.keyed, c)
		if !ok {
			continue
		}
		w := windowOf(now, r.Within)
		others := t.share(r, key, w, failures, split)
		h := t.note(r, key, w, failures, others, now)
		if h.began && r.bans {
			t.bans.Add(1)
			t.tellBan(key, w, h.wait, others)
		}
		if h.wait > worst.wait {
			worst = h
		}
	}
	return worst
}

// window is a time that failures are counted in. All nodes have the same, as far as their clocks agree.
type window struct {
	number int64
	end    time.Time
}

func windowOf(now time.Time, length time.Duration) window {
	n := now.UnixNano() / int64(length)
	return window{n, time.Unix(0, (n+1)*int64(length))}
}

// note adds what is new to what is known.
func (t *throttle) note(r *rule, key mac, w window, failures int64, others shared, now time.Time) held {
	t.mu.Lock()
	defer t.mu.Unlock()
	known, ok := t.tried.get(key, now)
	if !ok && failures == 0 && others.sum == 0 && others.ban == 0 {
		return held{}
	}
	if known.window != w.number {
		known.window, known.count, known.noted = w.number, 0, 0
	}
	known.count += failures
	all := max(known.count, others.sum)
	over := max(known.count-max(r.Failures/others.split, 1), others.sum-r.Failures)
	began := over >= 0 && all > known.noted && (failures > 0 || !others.banned())
	if over >= 0 {
		known.noted = max(known.noted, all)
	}
	if others.ban > 0 {
		known.until = later(known.until, now.Add(others.ban))
	}
	if began {
		known.until = later(known.until, now.Add(r.penalty(over)))
	}
	t.tried.put(key, known, later(w.end, known.until))
	return held{r, known.until.Sub(now), began}
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// ThrottleStats counts since the start the logins that were turned away, by what they had too many failures of.
type ThrottleStats struct {
	Address, User, Pair uint64
	Bans                uint64 // of addresses and pairs, that began here
}

func (t *throttle) stats() ThrottleStats {
	return ThrottleStats{Address: t.turned[0].Load(), User: t.turned[1].Load(), Pair: t.turned[2].Load(), Bans: t.bans.Load()}
}
