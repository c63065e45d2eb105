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

	definedAt  map[string]position
	overridden map[string]bool // "option legion": a legion was given this for itself
}

// options returns the option definitions for legions.
func (p *legionParser) options() []option {
	return []option{
		{name: "legion", help: "NAME VALOR CIPHER:SECRET: be a member of a legion; the member of the highest valor is its lord, valor 0 only votes", group: groupLegions, kind: kindList, priority: true, mask: maskCipher, set: p.setLegion},
		{name: "legion-mcast", help: "NAME IP:PORT VALOR CIPHER:SECRET [IV]: as legion; the address is for uWSGI's datagrams", group: groupLegions, kind: kindList, priority: true, mask: maskCipher, set: p.setLegionMcast},
		{name: "legion-node", help: "NAME IP:PORT: a uWSGI node that announcements are sent to", group: groupLegions, kind: kindList, set: p.setLegionNode},
		{name: "legion-old-secret", help: "NAME SECRET: a second secret that is accepted, while the nodes get a new one (docs/running.md)", group: groupLegions, kind: kindList, mask: maskAfterFirstWord, set: p.setLegionOldSecret},
		{name: "legion-quorum", help: "NAME VOTES: votes a legion needs before it names a lord; fewer where a legion lives on some nodes only", group: groupLegions, defaultText: "majority of cluster-expect", kind: kindList, set: p.setQuorum},
		{name: "legion-scroll", help: "NAME TEXT: a text that this node shows to the others", group: groupLegions, kind: kindList, set: p.setScroll},
		{name: "legion-lord", help: "NAME cmd:COMMAND: runs when this node becomes lord", group: groupLegions, kind: kindList, set: p.addHook(hookLord)},
		{name: "legion-unlord", help: "NAME cmd:COMMAND: runs when this node is lord no more, and undoes what legion-lord did on this machine; after a crash at the next start, when another node may be lord", group: groupLegions, kind: kindList, set: p.addHook(hookUnlord)},
		{name: "legion-setup", help: "NAME cmd:COMMAND: runs at the start of the node. Nothing that it starts outlives it, as with the hooks below: attach-daemon is for that", group: groupLegions, kind: kindList, set: p.addHook(hookSetup)},
		{name: "legion-death", help: "NAME cmd:COMMAND: runs at the end of the node", group: groupLegions, kind: kindList, set: p.addHook(hookDeath)},
		{name: "legion-join", help: "NAME cmd:COMMAND: runs when the legion first has its quorum", group: groupLegions, kind: kindList, set: p.addHook(hookJoin)},
		{name: "legion-node-joined", help: "NAME cmd:COMMAND: runs when a member came", group: groupLegions, kind: kindList, set: p.addHook(hookNodeJoined)},
		{name: "legion-node-left", help: "NAME cmd:COMMAND: runs when a member went", group: groupLegions, kind: kindList, set: p.addHook(hookNodeLeft)},
		{name: "legion-hook-timeout", help: "[NAME] TIME: most time each hook may take", group: groupLegions, defaultText: "30s", kind: kindList, set: p.setLegionDuration(hookTimeout, false)},
		{name: "legion-death-on-lord-error", help: "[NAME] TIME: how long a node stands back whose legion-lord failed", group: groupLegions, defaultText: "3s", kind: kindList, set: p.setLegionDuration(lordErrorBackoff, true)},
		{name: "legion-preempt-delay", help: "[NAME] TIME: how long a stronger member must be well before it takes over", group: groupLegions, defaultText: "10s", kind: kindList, set: p.setLegionDuration(preemptDelay, true)},
		{name: "legion-preempt", help: "[NAME] yes|no: no: a lord stays lord as long as it is well", group: groupLegions, defaultText: "yes", kind: kindList, set: p.setPreempt},
		{name: "legion-announce", help: "[NAME] TIME: how often a member says that it is there", group: groupLegions, defaultText: "1s", kind: kindList, set: p.setLegionDuration(announceInterval, false)},
		{name: "legion-timing", help: "NAME lease=5s,renew=500ms,retry=100ms,soft=1.5s,kill=1s,stall=700ms,reap=200ms,grace=500ms,stop-grace=10s,offer=500ms,rho=0.01: times of the lease, each may be left out", group: groupLegions, kind: kindList, set: p.setTiming},
	}
}

// errLegionSyntax repeats nothing of the line: the secret may stand anywhere in a line of the wrong form.
var errLegionSyntax = errors.New("wants NAME VALOR CIPHER:SECRET, such as legion1 100 bf-cbc:abc")

// maxValor is the greatest valor that fits a uWSGI node too.
const maxValor = 65535

// setLegion reads NAME [ADDRESS] VALOR CIPHER:SECRET [IV]. The form without an address came with uWSGI
// 1.9.9's example of legion daemons; what stands second is a number then.
func (p *legionParser) setLegion(e entry) error {
	name, rest := cutWord(e.value)
	second, rest := cutWord(rest)
	addr, valor := "", second
	if _, err := strconv.ParseInt(second, 10, 64); err != nil {
		addr = second
		valor, rest = cutWord(rest)
	}
	secret, iv := cutWord(rest)
	if iv != "" {
		p.notice(e.position, "what stands behind the secret is an IV, and has no effect: a secret is one word")
	}
	cipher, secret, found := strings.Cut(secret, ":")
	n, err := strconv.ParseInt(valor, 10, 64)
	if err != nil || !found || cipher == "" || secret == "" || !syntax.IsName(name) {
		return errLegionSyntax
	}
	if n < 0 || n > maxValor {
		return fmt.Errorf("valor %d is not from 0 to %d", n, maxValor)
	}
	if err := checkSecret(secret); err != nil {
		return err
	}
	if other, err := p.find(name); err == nil {
		return fmt.Errorf("there is a legion %q already, of %s", name, other.Where)
	}
	p.definedAt[name] = e.position
	l := legion.Default()
	l.Quorum = 0 // until all is read: defaultQuorum
	l.Name, l.Addr, l.Valor, l.Cipher, l.Secret, l.IV = name, addr, n, cipher, secret, iv
	l.Where = e.position.String()
	p.config.Legions = append(p.config.Legions, l)
	return nil
}

func (p *legionParser) setLegionMcast(e entry) error {
	if err := p.setLegion(e); err != nil {
		return err
	}
	l := &p.config.Legions[len(p.config.Legions)-1]
	if l.Addr == "" {
		return errors.New("the address is missing: legion needs none, legion-mcast does")
	}
	l.Nodes = append(l.Nodes, l.Addr)
	return nil
}

func (p *legionParser) find(name string) (*legion.Config, error) {
	for i := range p.config.Legions {
		if l := &p.config.Legions[i]; l.Name == name {
			return l, nil
		}
	}
	var names []string
	for _, l := range p.config.Legions {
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

// cutLegion takes the name of a legion off a value.
func (p *legionParser) cutLegion(value string) (*legion.Config, string, error) {
	name, rest := cutWord(value)
	l, err := p.find(name)
	if err != nil {
		return nil, "", err
	}
	if rest == "" {
		return nil, "", fmt.Errorf("nothing stands behind the legion %q", name)
	}
	return l, rest, nil
}

func (p *legionParser) setLegionNode(e entry) error {
	l, addr, err := p.cutLegion(e.value)
	if err == nil {
		err = checkHostPort(addr, false)
	}
	if err != nil {
		return err
	}
	l.Nodes = append(l.Nodes, addr)
	return nil
}

func (p *legionParser) setLegionOldSecret(e entry) error {
	l, value, err := p.cutLegion(e.value)
	if err == nil {
		err = checkSecret(value)
	}
	if err != nil {
		return err
	}
	l.OldSecret = value
	return nil
}

func (p *legionParser) setQuorum(e entry) error {
	l, votes, err := p.cutLegion(e.value)
	if err != nil {
		return err
	}
	l.Quorum, err = parseIntInRange(votes, 0, 1000)
	return err
}

func (p *legionParser) setScroll(e entry) error {
	l, scroll, err := p.cutLegion(e.value)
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

// addHook reads NAME ACTION:ARGS. Of uWSGI's actions those that run a command or raise an alarm are built.
func (p *legionParser) addHook(field func(*legion.Config) *[]string) func(entry) error {
	return func(e entry) error {
		l, action, err := p.cutLegion(e.value)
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
			return p.hookAlarm(e, l.Name, command)
		case "log":
			h := alarm.Hook{Legion: l.Name, Kind: p.hookKind(e), Text: command}
			p.config.Alarm.Hooks = append(p.config.Alarm.Hooks, h)
			return nil
		case "signal", "legion-cache-fetch":
			p.notice(e.position, "%s: %s: is for code inside of uWSGI, so this hook does nothing; cmd:COMMAND runs a command", e.key, kind)
			return nil
		}
		return errors.New("there is no such action: write cmd:COMMAND, log:TEXT or alarm:NAME MESSAGE")
	}
}

func hookTimeout(l *legion.Config) *time.Duration      { return &l.HookTimeout }
func lordErrorBackoff(l *legion.Config) *time.Duration { return &l.LordError }
func preemptDelay(l *legion.Config) *time.Duration     { return &l.PreemptDelay }
func announceInterval(l *legion.Config) *time.Duration { return &l.Announce }

// setLegionDuration reads [NAME] TIME.
func (p *legionParser) setLegionDuration(field func(*legion.Config) *time.Duration, zero bool) func(entry) error {
	return func(e entry) error {
		name, value := cutOptionalName(e.value)
		d, err := parseDuration(value)
		switch {
		case err != nil:
			return err
		case d == 0 && !zero:
			return errors.New("a time of 0 makes no sense here")
		}
		return p.eachLegion(e, name, func(l *legion.Config) { *field(l) = d })
	}
}

func (p *legionParser) setPreempt(e entry) error {
	name, value := cutOptionalName(e.value)
	return p.eachLegion(e, name, func(l *legion.Config) { l.NoPreempt = !parseBool(value) })
}

func cutOptionalName(s string) (name, value string) {
	if first, rest := cutWord(s); rest != "" {
		return first, rest
	}
	return "", s
}

// eachLegion sets something of one legion, or of all that were not given their own.
func (p *legionParser) eachLegion(e entry, name string, set func(*legion.Config)) error {
	if name != "" {
		l, err := p.find(name)
		if err != nil {
			return err
		}
		p.overridden[e.key+" "+name] = true
		set(l)
		return nil
	}
	for i := range p.config.Legions {
		if l := &p.config.Legions[i]; !p.overridden[e.key+" "+l.Name] {
			set(l)
		}
	}
	return nil
}

// setTiming reads NAME key=time,...: the times of a lease, which the holder and its guardian get with it.
func (p *legionParser) setTiming(e entry) error {
	l, rest, err := p.cutLegion(e.value)
	if err != nil {
		return err
	}
	pairs, err := parsePairs(rest)
	if err != nil {
		return err
	}
	p.seen["legion-timing "+l.Name] = e.position
	n := &l.Numbers
	times := map[string]*time.Duration{
		"lease": &n.Lease, "renew": &n.Renew, "retry": &n.Retry, "soft": &n.Soft, "kill": &n.Kill, "stall": &n.Stall,
		"reap": &n.Reap, "grace": &n.Grace, "stop-grace": &n.StopGrace, "offer": &n.Offer,
	}
	for _, kv := range pairs {
		field := times[kv.key]
		switch {
		case kv.key == "rho":
			n.Rho, err = parseFraction(kv.value)
		case field != nil:
			*field, err = parseDuration(kv.value)
		default:
			return fmt.Errorf("%s is no time of a lease: there are lease, renew, retry, soft, kill, stall, reap, grace, stop-grace, offer and rho", quoteName(kv.key))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", kv.key, err)
		}
	}
	return nil
}

// finish judges what depends on the cluster: uWSGI's datagrams are not spoken, so a legion with an
// address has nobody to talk to unless our own port is there.
func (p *legionParser) finish(stopGrace time.Duration) {
	for i := range p.config.Legions {
		l := &p.config.Legions[i]
		if l.Quorum == 0 {
			l.Quorum = p.defaultQuorum()
		}
		*l = l.WithDefaults() // an ini may say 0 for "as ever"
		at := p.definedAt[l.Name]
		if l.Addr != "" || len(l.Nodes) > 0 {
			p.checkUDPOptions(l, at)
		}
		p.checkStopGrace(l, stopGrace)
		if expect := p.config.Cluster.Expect; expect > 0 && l.Quorum > expect {
			p.notice(at, "legion %q wants %d votes and cluster-expect is %d: there is no lord until more nodes come", l.Name, l.Quorum, expect)
		}
	}
}

func (p *legionParser) checkUDPOptions(l *legion.Config, at position) {
	switch {
	case p.config.Cluster.Bind != "":
		p.notice(at, "legion %q: uWSGI's datagrams are not spoken yet, so uWSGI nodes take no part; the nodes of this cluster do, over the cluster's port", l.Name)
	case l.Addr != "":
		p.fail(at, fmt.Errorf("legion %q: the address is for uWSGI's datagrams, which are not spoken yet. Leave it out (legion = %s %d CIPHER:SECRET) "+
			"and let the nodes find each other with cluster = IP:PORT and cluster-join", l.Name, l.Name, l.Valor))
	default:
		p.notice(at, "legion %q: legion-node has no effect, since uWSGI's datagrams are not spoken yet; cluster-join is where nodes look for each other", l.Name)
	}
}

// checkStopGrace tells of daemons that were given more time to stop than their legion has.
func (p *legionParser) checkStopGrace(l *legion.Config, stopGrace time.Duration) {
	maxValue := l.Numbers.StopGrace
	if stopGrace > maxValue && slices.ContainsFunc(p.config.Daemons, func(d daemons.Daemon) bool { return d.Legion == l.Name }) {
		p.notice(p.seen["daemons-stop-grace"], "daemons-stop-grace: the daemons of legion %q have %gs to stop and not %gs, since the legion has no more: add legion-timing = %s stop-grace=%gs",
			l.Name, maxValue.Seconds(), stopGrace.Seconds(), l.Name, stopGrace.Seconds())
	}
}

// defaultQuorum is a majority of the nodes the cluster starts with: then nobody rules on its own word alone, such as
// a node that has another legion secret, or hears no announcements. Alone, one vote is a majority.
func (p *legionParser) defaultQuorum() int {
	if p.config.Cluster.Bind == "" {
		return 1
	}
	return p.config.Cluster.Expect/2 + 1
}

// hookAlarm takes alarm:NAME MESSAGE of a legion's hook.
func (p *legionParser) hookAlarm(e entry, legion, args string) error {
	h, err := alarm.ParseHook(args)
	if err != nil {
		return err
	}
	if _, err := p.alarms.find(h.Alarm); err != nil {
		return err
	}
	h.Legion, h.Kind = legion, p.hookKind(e)
	p.config.Alarm.Hooks = append(p.config.Alarm.Hooks, h)
	return nil
}

// hookKind is the hook of a legion that an option is for.
func (p *legionParser) hookKind(e entry) string {
	return strings.TrimPrefix(p.optionsByName[e.key].name, "legion-")
}
