package config

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/legion"
)

// legionParser parses the options for legions.
type legionParser struct {
	*parserState
	alarms *alarmParser

	legionPlaces map[string]place
	own          map[string]bool // "option legion": a legion was given this for itself
}

// options returns the option definitions for legions.
func (r *legionParser) options() []option {
	return []option{
		{name: "legion", help: "NAME VALOR CIPHER:SECRET: be a member of a legion; the member of the highest valor is its lord, valor 0 only votes", group: groupLegions, kind: list, first: true, mask: maskCipher, set: r.setLegion},
		{name: "legion-mcast", help: "NAME IP:PORT VALOR CIPHER:SECRET [IV]: as legion; the address is for uWSGI's datagrams", group: groupLegions, kind: list, first: true, mask: maskCipher, set: r.setLegionMcast},
		{name: "legion-node", help: "NAME IP:PORT: a uWSGI node that announcements are sent to", group: groupLegions, kind: list, set: r.setLegionNode},
		{name: "legion-old-secret", help: "NAME SECRET: a second secret that is accepted, while the nodes get a new one (docs/running.md)", group: groupLegions, kind: list, mask: maskRest, set: r.setLegionOldSecret},
		{name: "legion-quorum", help: "NAME VOTES: votes a legion needs before it names a lord; fewer where a legion lives on some nodes only", group: groupLegions, value: "majority of cluster-expect", kind: list, set: r.setQuorum},
		{name: "legion-scroll", help: "NAME TEXT: a text that this node shows to the others", group: groupLegions, kind: list, set: r.setScroll},
		{name: "legion-lord", help: "NAME cmd:COMMAND: runs when this node becomes lord", group: groupLegions, kind: list, set: r.hook(hookLord)},
		{name: "legion-unlord", help: "NAME cmd:COMMAND: runs when this node is lord no more, and undoes what legion-lord did on this machine; after a crash at the next start, when another node may be lord", group: groupLegions, kind: list, set: r.hook(hookUnlord)},
		{name: "legion-setup", help: "NAME cmd:COMMAND: runs at the start of the node. Nothing that it starts outlives it, as with the hooks below: attach-daemon is for that", group: groupLegions, kind: list, set: r.hook(hookSetup)},
		{name: "legion-death", help: "NAME cmd:COMMAND: runs at the end of the node", group: groupLegions, kind: list, set: r.hook(hookDeath)},
		{name: "legion-join", help: "NAME cmd:COMMAND: runs when the legion first has its quorum", group: groupLegions, kind: list, set: r.hook(hookJoin)},
		{name: "legion-node-joined", help: "NAME cmd:COMMAND: runs when a member came", group: groupLegions, kind: list, set: r.hook(hookNodeJoined)},
		{name: "legion-node-left", help: "NAME cmd:COMMAND: runs when a member went", group: groupLegions, kind: list, set: r.hook(hookNodeLeft)},
		{name: "legion-hook-timeout", help: "[NAME] TIME: most time each hook may take", group: groupLegions, value: "30s", kind: list, set: r.legionTime(hookTimeout, false)},
		{name: "legion-death-on-lord-error", help: "[NAME] TIME: how long a node stands back whose legion-lord failed", group: groupLegions, value: "3s", kind: list, set: r.legionTime(lordError, true)},
		{name: "legion-preempt-delay", help: "[NAME] TIME: how long a stronger member must be well before it takes over", group: groupLegions, value: "10s", kind: list, set: r.legionTime(preemptDelay, true)},
		{name: "legion-preempt", help: "[NAME] yes|no: no: a lord stays lord as long as it is well", group: groupLegions, value: "yes", kind: list, set: r.setPreempt},
		{name: "legion-announce", help: "[NAME] TIME: how often a member says that it is there", group: groupLegions, value: "1s", kind: list, set: r.legionTime(announce, false)},
		{name: "legion-timing", help: "NAME lease=5s,renew=500ms,retry=100ms,soft=1.5s,kill=1s,stall=700ms,reap=200ms,grace=500ms,stop-grace=10s,offer=500ms,rho=0.01: times of the lease, each may be left out", group: groupLegions, kind: list, set: r.setTiming},
	}
}

// errLegionForm repeats nothing of the line: the secret may stand anywhere in a line of the wrong form.
var errLegionForm = errors.New("wants NAME VALOR CIPHER:SECRET, such as legion1 100 bf-cbc:abc")

// mostValor is the greatest valor that fits a uWSGI node too.
const mostValor = 65535

// setLegion reads NAME [ADDRESS] VALOR CIPHER:SECRET [IV]. The form without an address came with uWSGI
// 1.9.9's example of legion daemons; what stands second is a number then.
func (r *legionParser) setLegion(e entry) error {
	name, rest := cutWord(e.value)
	second, rest := cutWord(rest)
	addr, valor := "", second
	if _, err := strconv.ParseInt(second, 10, 64); err != nil {
		addr = second
		valor, rest = cutWord(rest)
	}
	secret, iv := cutWord(rest)
	if iv != "" {
		r.notice(e.place, "what stands behind the secret is an IV, and has no effect: a secret is one word")
	}
	cipher, secret, found := strings.Cut(secret, ":")
	n, err := strconv.ParseInt(valor, 10, 64)
	if err != nil || !found || cipher == "" || secret == "" || !syntax.IsName(name) {
		return errLegionForm
	}
	if n < 0 || n > mostValor {
		return fmt.Errorf("valor %d is not from 0 to %d", n, mostValor)
	}
	if err := checkSecret(secret); err != nil {
		return err
	}
	if other, err := r.legion(name); err == nil {
		return fmt.Errorf("there is a legion %q already, of %s", name, other.Where)
	}
	r.legionPlaces[name] = e.place
	l := legion.Default()
	l.Quorum = 0 // until all is read: defaultQuorum
	l.Name, l.Addr, l.Valor, l.Cipher, l.Secret, l.IV = name, addr, n, cipher, secret, iv
	l.Where = e.place.String()
	r.config.Legions = append(r.config.Legions, l)
	return nil
}

func (r *legionParser) setLegionMcast(e entry) error {
	if err := r.setLegion(e); err != nil {
		return err
	}
	l := &r.config.Legions[len(r.config.Legions)-1]
	if l.Addr == "" {
		return errors.New("the address is missing: legion needs none, legion-mcast does")
	}
	l.Nodes = append(l.Nodes, l.Addr)
	return nil
}

func (r *legionParser) legion(name string) (*legion.Config, error) {
	for i := range r.config.Legions {
		if l := &r.config.Legions[i]; l.Name == name {
			return l, nil
		}
	}
	var names []string
	for _, l := range r.config.Legions {
		names = append(names, l.Name)
	}
	switch {
	case !syntax.IsName(name):
		return nil, errors.New("the name of a legion comes first")
	case len(names) == 0:
		return nil, fmt.Errorf("there is no legion %q: add legion = %s VALOR CIPHER:SECRET", name, name)
	}
	return nil, fmt.Errorf("there is no legion %q, but %s", name, strings.Join(names, ", "))
}

// legionOf takes the name of a legion off a value.
func (r *legionParser) legionOf(value string) (*legion.Config, string, error) {
	name, rest := cutWord(value)
	l, err := r.legion(name)
	if err != nil {
		return nil, "", err
	}
	if rest == "" {
		return nil, "", fmt.Errorf("nothing stands behind the legion %q", name)
	}
	return l, rest, nil
}

func (r *legionParser) setLegionNode(e entry) error {
	l, addr, err := r.legionOf(e.value)
	if err == nil {
		err = checkHostPort(addr, false)
	}
	if err != nil {
		return err
	}
	l.Nodes = append(l.Nodes, addr)
	return nil
}

func (r *legionParser) setLegionOldSecret(e entry) error {
	l, value, err := r.legionOf(e.value)
	if err == nil {
		err = checkSecret(value)
	}
	if err != nil {
		return err
	}
	l.OldSecret = value
	return nil
}

func (r *legionParser) setQuorum(e entry) error {
	l, votes, err := r.legionOf(e.value)
	if err != nil {
		return err
	}
	l.Quorum, err = parseCount(votes, 0, 1000)
	return err
}

func (r *legionParser) setScroll(e entry) error {
	l, scroll, err := r.legionOf(e.value)
	if err != nil {
		return err
	}
	l.Scroll = scroll
	return nil
}

func hookLord(l *legion.Config) *[]string       { return &l.Lord }
func hookUnlord(l *legion.Config) *[]string     { return &l.Unlord }
func hookSetup(l *legion.Config) *[]string      { return &l.Setup }
func hookDeath(l *legion.Config) *[]string      { return &l.Death }
func hookJoin(l *legion.Config) *[]string       { return &l.Join }
func hookNodeJoined(l *legion.Config) *[]string { return &l.NodeJoined }
func hookNodeLeft(l *legion.Config) *[]string   { return &l.NodeLeft }

// hook reads NAME ACTION:ARGS. Of uWSGI's actions those that run a command or raise an alarm are built.
func (r *legionParser) hook(field func(*legion.Config) *[]string) func(entry) error {
	return func(e entry) error {
		l, action, err := r.legionOf(e.value)
		if err != nil {
			return err
		}
		kind, command, _ := strings.Cut(action, ":")
		command = strings.TrimSpace(command)
		switch kind {
		case "cmd", "exec":
			if command == "" {
				return fmt.Errorf("the command behind %s: is missing", kind)
			}
			hooks := field(l)
			*hooks = append(*hooks, command)
			return nil
		case "alarm":
			return r.hookAlarm(e, l.Name, command)
		case "log":
			h := alarm.Hook{Legion: l.Name, Kind: r.hookKind(e), Text: command}
			r.config.Alarm.Hooks = append(r.config.Alarm.Hooks, h)
			return nil
		case "signal", "legion-cache-fetch":
			r.notice(e.place, "%s: %s: is for code inside of uWSGI, so this hook does nothing; cmd:COMMAND runs a command", e.key, kind)
			return nil
		}
		return errors.New("there is no such action: write cmd:COMMAND, log:TEXT or alarm:NAME MESSAGE")
	}
}

func hookTimeout(l *legion.Config) *time.Duration  { return &l.HookTimeout }
func lordError(l *legion.Config) *time.Duration    { return &l.LordError }
func preemptDelay(l *legion.Config) *time.Duration { return &l.PreemptDelay }
func announce(l *legion.Config) *time.Duration     { return &l.Announce }

// legionTime reads [NAME] TIME.
func (r *legionParser) legionTime(field func(*legion.Config) *time.Duration, zero bool) func(entry) error {
	return func(e entry) error {
		name, value := optionalName(e.value)
		d, err := parseTime(value)
		switch {
		case err != nil:
			return err
		case d == 0 && !zero:
			return errors.New("a time of 0 makes no sense here")
		}
		return r.eachLegion(e, name, func(l *legion.Config) { *field(l) = d })
	}
}

func (r *legionParser) setPreempt(e entry) error {
	name, value := optionalName(e.value)
	return r.eachLegion(e, name, func(l *legion.Config) { l.NoPreempt = !parseFlag(value) })
}

func optionalName(s string) (name, value string) {
	if first, rest := cutWord(s); rest != "" {
		return first, rest
	}
	return "", s
}

// eachLegion sets something of one legion, or of all that were not given their own.
func (r *legionParser) eachLegion(e entry, name string, set func(*legion.Config)) error {
	if name != "" {
		l, err := r.legion(name)
		if err != nil {
			return err
		}
		r.own[e.key+" "+name] = true
		set(l)
		return nil
	}
	for i := range r.config.Legions {
		if l := &r.config.Legions[i]; !r.own[e.key+" "+l.Name] {
			set(l)
		}
	}
	return nil
}

// setTiming reads NAME key=time,...: the times of a lease, which the holder and its guardian get with it.
func (r *legionParser) setTiming(e entry) error {
	l, rest, err := r.legionOf(e.value)
	if err != nil {
		return err
	}
	pairs, err := parsePairs(rest)
	if err != nil {
		return err
	}
	r.seen["legion-timing "+l.Name] = e.place
	n := &l.Numbers
	times := map[string]*time.Duration{
		"lease": &n.Lease, "renew": &n.Renew, "retry": &n.Retry, "soft": &n.Soft, "kill": &n.Kill, "stall": &n.Stall,
		"reap": &n.Reap, "grace": &n.Grace, "stop-grace": &n.StopGrace, "offer": &n.Offer,
	}
	for _, p := range pairs {
		field := times[p.key]
		switch {
		case p.key == "rho":
			n.Rho, err = parseFraction(p.value)
		case field != nil:
			*field, err = parseTime(p.value)
		default:
			return fmt.Errorf("%s is no time of a lease: there are lease, renew, retry, soft, kill, stall, reap, grace, stop-grace, offer and rho", quoteName(p.key))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", p.key, err)
		}
	}
	return nil
}

// finishLegions judges what depends on the cluster: uWSGI's datagrams are not spoken, so a legion with an
// address has nobody to talk to unless our own port is there.
func (r *legionParser) finishLegions(stopGrace time.Duration) {
	for i := range r.config.Legions {
		l := &r.config.Legions[i]
		if l.Quorum == 0 {
			l.Quorum = r.defaultQuorum()
		}
		*l = l.WithDefaults() // an ini may say 0 for "as ever"
		at := r.legionPlaces[l.Name]
		if l.Addr != "" || len(l.Nodes) > 0 {
			r.judgeDatagrams(l, at)
		}
		r.judgeGrace(l, stopGrace)
		if expect := r.config.Cluster.Expect; expect > 0 && l.Quorum > expect {
			r.notice(at, "legion %q wants %d votes and cluster-expect is %d: there is no lord until more nodes come", l.Name, l.Quorum, expect)
		}
	}
}

func (r *legionParser) judgeDatagrams(l *legion.Config, at place) {
	switch {
	case r.config.Cluster.Bind != "":
		r.notice(at, "legion %q: uWSGI's datagrams are not spoken yet, so uWSGI nodes take no part; the nodes of this cluster do, over the cluster's port", l.Name)
	case l.Addr != "":
		r.fail(at, fmt.Errorf("legion %q: the address is for uWSGI's datagrams, which are not spoken yet. Leave it out (legion = %s %d CIPHER:SECRET) "+
			"and let the nodes find each other with cluster = IP:PORT and cluster-join", l.Name, l.Name, l.Valor))
	default:
		r.notice(at, "legion %q: legion-node has no effect, since uWSGI's datagrams are not spoken yet; cluster-join is where nodes look for each other", l.Name)
	}
}

// judgeGrace tells of daemons that were given more time to stop than their legion has.
func (r *legionParser) judgeGrace(l *legion.Config, stopGrace time.Duration) {
	most := l.Numbers.StopGrace
	if stopGrace > most && slices.ContainsFunc(r.config.Daemons, func(d daemons.Daemon) bool { return d.Legion == l.Name }) {
		r.notice(r.seen["daemons-stop-grace"], "daemons-stop-grace: the daemons of legion %q have %gs to stop and not %gs, since the legion has no more: add legion-timing = %s stop-grace=%gs",
			l.Name, most.Seconds(), stopGrace.Seconds(), l.Name, stopGrace.Seconds())
	}
}

// defaultQuorum is a majority of the nodes the cluster starts with: then nobody rules on its own word alone, such as
// a node that has another legion secret, or hears no announcements. Alone, one vote is a majority.
func (r *legionParser) defaultQuorum() int {
	if r.config.Cluster.Bind == "" {
		return 1
	}
	return r.config.Cluster.Expect/2 + 1
}

// hookAlarm takes alarm:NAME MESSAGE of a legion's hook.
func (r *legionParser) hookAlarm(e entry, legion, args string) error {
	h, err := alarm.ParseHook(args)
	if err != nil {
		return err
	}
	if _, err := r.alarms.alarm(h.Alarm); err != nil {
		return err
	}
	h.Legion, h.Kind = legion, r.hookKind(e)
	r.config.Alarm.Hooks = append(r.config.Alarm.Hooks, h)
	return nil
}

// hookKind is the hook of a legion that an option is for.
func (r *legionParser) hookKind(e entry) string {
	return strings.TrimPrefix(r.optionsByName[e.key].name, "legion-")
}
