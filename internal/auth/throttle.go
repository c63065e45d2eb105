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
	"unicode"
	"unicode/utf8"

	"github.com/cohortd/cohort/internal/suggest"
	"github.com/cohortd/cohort/internal/sys/nat64"
	"github.com/cohortd/cohort/router"
)

// ThrottleConfig sets the rate limits for failed logins. Successful logins are not counted. The zero value sets no
// limits.
type ThrottleConfig struct {
	IP   FailureLimit // per client address, or per /64 for IPv6, which one client typically controls
	User FailureLimit // per user name, from any address
	Pair FailureLimit // per combination of user name and address

	// Ban is how long logins are rejected once the IP or Pair limit is reached. The User limit never causes a ban,
	// because an attacker could then lock a user out. Instead, it delays the next attempt by one second, doubling up to
	// one minute.
	Ban     time.Duration
	Cluster bool // count failures on all nodes together
}

// FailureLimit is the number of failed logins allowed per fixed time window. Zero Failures means no limit.
type FailureLimit struct {
	Failures int64
	Window   time.Duration
}

// DefaultThrottle is the default throttle configuration, in the syntax of ParseThrottle.
const DefaultThrottle = "ip=20/60,user=10/300,pair=5/300,ban=300,scope=cluster"

// DefaultBan is the ban duration that ParseThrottle uses if ban= is omitted.
const DefaultBan = 300 * time.Second

const (
	maxUserDelay    = time.Minute
	maxWindow       = 24 * time.Hour     // counters stay in memory for a whole window
	maxTrackedKeys  = 100_000            // addresses, users and pairs tracked at one time
	knownNetworkTTL = 7 * 24 * time.Hour // how long a successful login marks its network as known for the user
)

// ParseThrottle parses a throttle configuration such as "ip=20/60,user=10/300,pair=5/300,ban=300,scope=cluster". Each
// limit is FAILURES/SECONDS, and an omitted limit is not enforced. scope is node or cluster (the default). The value
// "off" disables throttling.
func ParseThrottle(text string) (ThrottleConfig, error) {
	t := ThrottleConfig{Ban: DefaultBan, Cluster: true}
	if text == "off" {
		return ThrottleConfig{}, nil
	}

	known := []string{"ip", "user", "pair", "ban", "scope"}
	seen := map[string]bool{}
	var errs []error
	for _, item := range router.SplitEscaped(text, ',') {
		key, value, _ := strings.Cut(strings.TrimSpace(item), "=")
		if seen[key] {
			errs = append(errs, fmt.Errorf("%s= is specified twice", key))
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
				errs = append(errs, fmt.Errorf("%s: must be node or cluster", item))
			}
		default:
			near, ok := suggest.Nearest(key, known, 2)
			if !ok {
				near = strings.Join(known, "=, ")
			}
			errs = append(errs, fmt.Errorf("unknown key %s=; did you mean %s=?", key, near))
		}
	}

	if err := errors.Join(errs...); err != nil {
		return t, err
	}
	return t, t.validate()
}

// validate rejects a configuration that would throttle nothing. That must be requested explicitly with "off".
func (t ThrottleConfig) validate() error {
	switch {
	case t.IP == FailureLimit{} && t.User == FailureLimit{} && t.Pair == FailureLimit{}:
		return errors.New("no limit is set; use off, or at least one of ip=20/60,user=10/300,pair=5/300")
	case t.Ban == 0:
		return errors.New("ban=0 would disable the ip= and pair= limits; omit them instead")
	}
	return nil
}

func (l *FailureLimit) parse(item, value string) error {
	failures, seconds, _ := strings.Cut(value, "/")
	n, err := strconv.ParseUint(failures, 10, 31)
	s, secondsErr := strconv.ParseUint(seconds, 10, 31)
	if err != nil || secondsErr != nil || n == 0 || s == 0 {
		return fmt.Errorf("%s: must be FAILURES/SECONDS, such as 5/300", item)
	}
	*l = (FailureLimit{int64(n), time.Duration(s) * time.Second})
	if l.Window > maxWindow {
		return fmt.Errorf("%s: the window must be at most %d seconds", item, maxWindow/time.Second)
	}
	return nil
}

// loginThrottle rate-limits failed logins by address, by user and by both. Counters are keyed by HMAC, so user names
// are neither kept in memory nor replicated. Local failures take effect at once; those of other nodes do when they have
// been replicated.
type loginThrottle struct {
	rules  []throttleRule
	hasher *keyedHasher
	shared SharedCounters // nil if failures are counted on this node only

	mu            sync.Mutex
	failures      ttlMap[macSum, failureRecord]
	knownNetworks ttlMap[macSum, struct{}] // user and network pairs with a recent successful login
	turns         map[macSum]*turn         // the latest turn for each guess
	queues        map[queueKey]*turnQueue
	slotDivisor   int64 // SharedCounters.Divisor at the latest request for a turn

	fullQueues atomic.Int64 // while it is 0, a cached login need not look up its queues

	throttled [3]atomic.Uint64 // throttled logins per rule; see ThrottleStats
	bans      atomic.Uint64
}

// throttleRule is one of the throttle's limits (ip, user or pair) with its penalty.
type throttleRule struct {
	FailureLimit
	index         int // into loginThrottle.throttled
	name          string
	byNet, byUser bool
	bans          bool                           // the penalty is a cluster-wide ban
	penalty       func(over int64) time.Duration // time to block when the count exceeds the limit by over
}

// failureRecord is the local throttle state of one address, user or address-user pair.
type failureRecord struct {
	window       int64     // number of the current window
	count        int64     // failures in the window on this node
	penalized    int64     // failures in the window, local or cluster-wide, that blockedUntil already reflects
	blockedUntil time.Time // logins are rejected until this time
}

func newThrottle(limits ThrottleConfig) *loginThrottle {
	t := &loginThrottle{
		hasher:        newKeyedHasher(randomKey()),
		failures:      newTTLMap[macSum, failureRecord](maxTrackedKeys),
		knownNetworks: newTTLMap[macSum, struct{}](maxTrackedKeys),
		turns:         map[macSum]*turn{},
		queues:        map[queueKey]*turnQueue{},
	}

	ban := func(int64) time.Duration { return limits.Ban }
	for i, r := range []throttleRule{
		{FailureLimit: limits.IP, name: "ip", byNet: true, bans: true, penalty: ban},
		{FailureLimit: limits.User, name: "user", byUser: true, penalty: exponentialDelay},
		{FailureLimit: limits.Pair, name: "pair", byNet: true, byUser: true, bans: true, penalty: ban},
	} {
		r.index = i
		if r.Failures > 0 {
			t.rules = append(t.rules, r)
		}
	}
	return t
}

func exponentialDelay(over int64) time.Duration { return min(time.Second<<min(over, 6), maxUserDelay) }

// throttleSubject is the network and user name that failures are attributed to. A rule does not apply if a field that
// it needs is empty.
type throttleSubject struct {
	net, user    string
	knownNetwork bool // the user recently logged in from net, so failures from other networks do not delay this client
}

func subjectOf(c Credentials) throttleSubject {
	return throttleSubject{net: clientNetwork(c.Remote), user: normalizeUser(c.User)}
}

// knownNetworkRule derives the keys of loginThrottle.knownNetworks. It sets no limit.
var knownNetworkRule = throttleRule{name: "home", byNet: true, byUser: true}

// recordSuccess marks the client's network as known for the user.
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

// clientNetwork returns the network that identifies a client: its IPv4 address or its IPv6 /64. It returns "" for
// loopback addresses, which probably belong to a reverse proxy, so that one client's failures do not ban all clients.
func clientNetwork(remote string) string {
	addr, err := netip.ParseAddr(remote)
	switch {
	case err != nil || addr.Unmap().IsLoopback():
		return ""
	case addr.Is4():
		return remote // an IPv4 address has only one textual form
	case addr.Is4In6():
		return addr.Unmap().String()
	case nat64.Unmap(addr).Is4():
		return nat64.Unmap(addr).String()
	}
	net, _ := addr.Prefix(64) // cannot fail for an IPv6 address
	return net.String()
}

// normalizeUser trims a user name and folds its case, because a directory may accept several spellings of one name. Names
// that are equal under strings.EqualFold have the same result.
func normalizeUser(user string) string {
	user = strings.ToLower(strings.TrimSpace(user))
	for i := range len(user) {
		if user[i] >= utf8.RuneSelf {
			return strings.Map(foldRune, user)
		}
	}
	return user
}

// foldRune returns the same rune for all runes that are equivalent under simple case folding.
func foldRune(r rune) rune {
	least := r
	for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
		least = min(least, other)
	}
	return unicode.ToLower(least)
}

// keyFor returns the key under which the rule counts the subject's failures, or false if the rule does not apply.
func (r *throttleRule) keyFor(k *keyedHasher, c throttleSubject) (m macSum, ok bool) {
	if (r.byNet && c.net == "") || (r.byUser && c.user == "") {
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

// throttleDecision says how long a login is blocked and by which rule.
type throttleDecision struct {
	rule    *throttleRule
	wait    time.Duration // 0 if the login is allowed
	started bool          // this call started the penalty
}

// check returns the throttle's decision for a login attempt without counting it.
func (t *loginThrottle) check(c Credentials) throttleDecision {
	if len(t.rules) == 0 || (t.shared == nil && t.empty()) {
		return throttleDecision{}
	}
	return t.applyRules(subjectOf(c), 0)
}

// recordFailure counts a failed login and returns the decision for further attempts.
func (t *loginThrottle) recordFailure(c Credentials) throttleDecision {
	return t.applyRules(subjectOf(c), 1)
}

func (t *loginThrottle) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.failures.len() == 0
}

// applyRules adds failures to the counter of every rule and returns the decision with the longest wait.
func (t *loginThrottle) applyRules(c throttleSubject, failures int64) (worst throttleDecision) {
	now := time.Now()
	divisor := t.divisor()
	c.knownNetwork = t.isKnownNetwork(c)
	for i := range t.rules {
		r := &t.rules[i]
		key, ok := r.keyFor(t.hasher, c)
		if !ok {
			continue
		}

		w := windowAt(now, r.Window)
		cluster := t.syncWithCluster(r, key, w, failures, divisor)
		decision := t.updateRecord(r, key, w, failures, cluster, now)
		if decision.started && r.bans {
			t.bans.Add(1)
			t.publishBan(key, w, decision.wait, cluster)
		}

		if decision.wait > worst.wait {
			worst = decision
		}
	}
	return worst
}

// fixedWindow is a rate-limiting interval. Windows are aligned to the Unix epoch, so all nodes use the same ones, up to
// clock skew.
type fixedWindow struct {
	number int64
	end    time.Time
}

func windowAt(now time.Time, length time.Duration) fixedWindow {
	n := now.UnixNano() / int64(length)
	return fixedWindow{n, time.Unix(0, (n+1)*int64(length))}
}

// updateRecord merges new failures and the cluster's state into the local record for key, starts a penalty if the limit
// is reached, and returns the resulting decision.
func (t *loginThrottle) updateRecord(
	r *throttleRule, key macSum, w fixedWindow, failures int64, cluster clusterCount, now time.Time,
) throttleDecision {
	t.mu.Lock()
	defer t.mu.Unlock()
	rec, ok := t.failures.get(key, now)
	if !ok && failures == 0 && cluster.sum == 0 && cluster.ban == 0 {
		return throttleDecision{}
	}

	if rec.window != w.number {
		rec.window = w.number
		rec.count = 0
		rec.penalized = 0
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

// ThrottleStats counts throttled logins since startup, by the limit that blocked them.
type ThrottleStats struct {
	Address, User, Pair uint64
	Bans                uint64 // bans of addresses and pairs that this node issued
}

func (t *loginThrottle) stats() ThrottleStats {
	return ThrottleStats{Address: t.throttled[0].Load(), User: t.throttled[1].Load(), Pair: t.throttled[2].Load(), Bans: t.bans.Load()}
}
