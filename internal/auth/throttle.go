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
	IP   FailureLimit // from one address; of IPv6 from one /64, which is what one client has
	User FailureLimit // as one user, from wherever
	Pair FailureLimit // as one user from one address

	// Ban is how long logins are turned away once the limit IP or Pair is reached. User alone bans nobody, or
	// strangers could keep a user out: it lets a login through after a second, then two, and so on up to a minute.
	Ban     time.Duration
	Cluster bool // failures on other nodes count too
}

// FailureLimit is a number of failures within a time, counted in windows of that length; 0 is no limit.
type FailureLimit struct {
	Failures int64
	Window   time.Duration
}

// DefaultThrottle is what is borne where nobody says other, as ParseThrottle reads it.
const DefaultThrottle = "ip=20/60,user=10/300,pair=5/300,ban=300,scope=cluster"

// DefaultBan is the Ban of a Throttle that says none.
const DefaultBan = 300 * time.Second

const (
	maxUserDelay    = time.Minute
	maxWindow       = 24 * time.Hour     // what is counted is kept in memory until then
	maxTrackedKeys  = 100_000            // addresses, users and pairs that are counted at once
	knownNetworkTTL = 7 * 24 * time.Hour // that a login says where a user is to be expected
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
			errs = append(errs, ParseDurationOption(map[string]string{key: value}, key, &t.Ban))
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
	return t, t.validate()
}

// validate refuses what would throttle nothing, where off says so in one word.
func (t Throttle) validate() error {
	switch {
	case t.IP == FailureLimit{} && t.User == FailureLimit{} && t.Pair == FailureLimit{}:
		return errors.New("nothing is limited: write off, or some of ip=20/60,user=10/300,pair=5/300")
	case t.Ban == 0:
		return errors.New("ban=0: nobody would be turned away by ip= and pair=; leave them out instead")
	}
	return nil
}

func (l *FailureLimit) parse(item, value string) error {
	failures, seconds, _ := strings.Cut(value, "/")
	n, err := strconv.ParseUint(failures, 10, 31)
	s, secondsErr := strconv.ParseUint(seconds, 10, 31)
	if err != nil || secondsErr != nil || n == 0 || s == 0 {
		return fmt.Errorf("%s: it is FAILURES/SECONDS, such as 5/300", item)
	}
	if *l = (FailureLimit{int64(n), time.Duration(s) * time.Second}); l.Window > maxWindow {
		return fmt.Errorf("%s: failures are counted for %d seconds at most", item, maxWindow/time.Second)
	}
	return nil
}

// loginThrottle counts failures under MACs: no user's name stays in memory, or in what the nodes share. What this
// node has seen decides at once; what others saw is added as it comes.
type loginThrottle struct {
	rules  []throttleRule
	hasher *keyedHasher
	shared Shared // nil: this node counts alone

	mu            sync.Mutex
	failures      ttlMap[macSum, failureRecord]
	knownNetworks ttlMap[macSum, struct{}] // where users have logged in lately

	throttled [3]atomic.Uint64 // logins that were turned away, by rule; see ThrottleStats
	bans      atomic.Uint64
}

// throttleRule is one limit.
type throttleRule struct {
	FailureLimit
	index         int // in ThrottleStats
	name          string
	byNet, byUser bool
	bans          bool                           // its penalty is a ban, which is that of all nodes
	penalty       func(over int64) time.Duration // what reaching the limit costs, and over failures more
}

// failureRecord is what is known of one address, user or pair.
type failureRecord struct {
	window       int64     // number of the window that is counted
	count        int64     // failures in it, on this node
	penalized    int64     // failures in it, on this node or on all, that until accounts for
	blockedUntil time.Time // nobody is asked before
}

func newThrottle(limits Throttle) *loginThrottle {
	t := &loginThrottle{hasher: newKeyedHasher(randomKey()), failures: newTTLMap[macSum, failureRecord](maxTrackedKeys), knownNetworks: newTTLMap[macSum, struct{}](maxTrackedKeys)}
	ban := func(int64) time.Duration { return limits.Ban }
	for i, r := range []throttleRule{
		{FailureLimit: limits.IP, name: "ip", byNet: true, bans: true, penalty: ban},
		{FailureLimit: limits.User, name: "user", byUser: true, penalty: exponentialDelay},
		{FailureLimit: limits.Pair, name: "pair", byNet: true, byUser: true, bans: true, penalty: ban},
	} {
		if r.index = i; r.Failures > 0 {
			t.rules = append(t.rules, r)
		}
	}
	return t
}

func exponentialDelay(over int64) time.Duration { return min(time.Second<<min(over, 6), maxUserDelay) }

// throttleSubject is who failures are counted for; what is empty is not told apart, and so not counted.
type throttleSubject struct {
	net, user    string
	knownNetwork bool // the user has logged in from there lately: what others try as the user does not count for this one
}

func subjectOf(c Credentials) throttleSubject {
	return throttleSubject{net: clientNetwork(c.Remote), user: normalizeUser(c.User)}
}

// knownNetworkRule names the places where users have logged in.
var knownNetworkRule = throttleRule{name: "home", byNet: true, byUser: true}

// recordSuccess remembers where a user has logged in.
func (t *loginThrottle) recordSuccess(c Credentials) {
	if len(t.rules) == 0 {
		return
	}
	if key, ok := knownNetworkRule.keyFor(t.hasher, subjectOf(c)); ok {
		now := time.Now()
		t.mu.Lock()
		defer t.mu.Unlock()
		t.knownNetworks.put(key, struct{}{}, now.Add(knownNetworkTTL))
	}
}

func (t *loginThrottle) isKnownNetwork(c throttleSubject) bool {
	key, ok := knownNetworkRule.keyFor(t.hasher, c)
	if !ok {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok = t.knownNetworks.get(key, time.Now())
	return ok
}

// clientNetwork is what one client has: an address of IPv4, a /64 of IPv6. What comes from this machine comes by a
// server in front, most likely, and one client's failures must not be those of all.
func clientNetwork(remote string) string {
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

// normalizeUser is a name in the one spelling that it is counted under: a directory may take several.
func normalizeUser(user string) string { return strings.ToLower(strings.TrimSpace(user)) }

// keyFor is what a client is counted under by the rule.
func (r *throttleRule) keyFor(k *keyedHasher, c throttleSubject) (m macSum, ok bool) {
	if r.byNet && c.net == "" || r.byUser && c.user == "" {
		return m, false
	}
	if !r.byNet && !c.knownNetwork {
		c.net = ""
	}
	if !r.byUser {
		c.user = ""
	}
	return k.sum(r.name, c.net, c.user), true
}

// throttleDecision is what a login is turned away by.
type throttleDecision struct {
	rule    *throttleRule
	wait    time.Duration // 0: it is not
	started bool          // just now
}

// check says whether a login must wait.
func (t *loginThrottle) check(c Credentials) throttleDecision {
	if len(t.rules) == 0 || t.shared == nil && t.empty() {
		return throttleDecision{}
	}
	return t.applyRules(subjectOf(c), 0)
}

// recordFailure counts a failure, and says whether further logins must wait.
func (t *loginThrottle) recordFailure(c Credentials) throttleDecision {
	return t.applyRules(subjectOf(c), 1)
}

func (t *loginThrottle) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.failures.len() == 0
}

// applyRules counts failures by every rule, and gives the one that makes the client wait longest.
func (t *loginThrottle) applyRules(c throttleSubject, failures int64) (worst throttleDecision) {
	now, divisor := time.Now(), t.divisor()
	c.knownNetwork = t.isKnownNetwork(c)
	for i := range t.rules {
		r := &t.rules[i]
		key, ok := r.keyFor(t.hasher, c)
		if !ok {
			continue
		}
		w := windowAt(now, r.Window)
		cluster := t.syncWithCluster(r, key, w, failures, divisor)
		h := t.updateRecord(r, key, w, failures, cluster, now)
		if h.started && r.bans {
			t.bans.Add(1)
			t.publishBan(key, w, h.wait, cluster)
		}
		if h.wait > worst.wait {
			worst = h
		}
	}
	return worst
}

// fixedWindow is a time that failures are counted in. All nodes have the same, as far as their clocks agree.
type fixedWindow struct {
	number int64
	end    time.Time
}

func windowAt(now time.Time, length time.Duration) fixedWindow {
	n := now.UnixNano() / int64(length)
	return fixedWindow{n, time.Unix(0, (n+1)*int64(length))}
}

// updateRecord adds what is new to what is known.
func (t *loginThrottle) updateRecord(r *throttleRule, key macSum, w fixedWindow, failures int64, cluster clusterCount, now time.Time) throttleDecision {
	t.mu.Lock()
	defer t.mu.Unlock()
	rec, ok := t.failures.get(key, now)
	if !ok && failures == 0 && cluster.sum == 0 && cluster.ban == 0 {
		return throttleDecision{}
	}
	if rec.window != w.number {
		rec.window, rec.count, rec.penalized = w.number, 0, 0
	}
	rec.count += failures
	all := max(rec.count, cluster.sum)
	over := max(rec.count-max(r.Failures/cluster.divisor, 1), cluster.sum-r.Failures)
	started := over >= 0 && all > rec.penalized && (failures > 0 || !cluster.coveredByBan())
	if over >= 0 {
		rec.penalized = max(rec.penalized, all)
	}
	if cluster.ban > 0 {
		rec.blockedUntil = later(rec.blockedUntil, now.Add(cluster.ban))
	}
	if started {
		rec.blockedUntil = later(rec.blockedUntil, now.Add(r.penalty(over)))
	}
	t.failures.put(key, rec, later(w.end, rec.blockedUntil))
	return throttleDecision{r, rec.blockedUntil.Sub(now), started}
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

func (t *loginThrottle) stats() ThrottleStats {
	return ThrottleStats{Address: t.throttled[0].Load(), User: t.throttled[1].Load(), Pair: t.throttled[2].Load(), Bans: t.bans.Load()}
}
