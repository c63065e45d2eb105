package config

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/internal/stats"
	"github.com/cohortd/cohort/router"
)

// alarmParser parses the options for alarms.
type alarmParser struct {
	*parserState
	hasAlarmOn map[string]bool // "alarm-on NAME": it was given
	alarmKinds [][2]string     // alarms, and what raises them whatever alarm-on says
	thresholds []entry         // alarm-metric
}

const (
	maxAlarmSize = 1 << 20
	maxBacktrace = 1000
)

// options makes the rows of who is to hear of what.
func (p *alarmParser) options() []option {
	a := &p.config.Alarm
	rows := []option{
		{name: "alarm", help: "NAME ACTION:ARGS: a way to tell people: log, cmd:COMMAND, https://URL, curl:URL, smtp://HOST;mail_to=ADDRESS, airbrake:URL;apikey=KEY, sentry:DSN", kind: kindList, priority: true, mask: maskAlarm, set: p.setAlarm},
		{name: "alarm-on", help: "NAME EVENT,...: what raises an alarm: " + strings.Join(alarm.Kinds(), ", ") + "; or errors, all, none", defaultText: "errors for airbrake and sentry", kind: kindList, set: p.setAlarmOn},
		{name: "alarm-panic", aliases: []string{"alarm-segfault", "segfault-alarm"}, help: "NAME: raise it when a bug of cohort ends a request", kind: kindList, set: p.addEventKind(alarm.Panic)},
		{name: "log-alarm", aliases: []string{"alarm-log"}, help: "NAME,... REGEXP: raise alarms when a line of the log matches", kind: kindList, set: p.logAlarm(false)},
		{name: "not-log-alarm", aliases: []string{"not-alarm-log"}, help: "NAME,... REGEXP: lines that match do not raise them by the log-alarm options after this one", kind: kindList, set: p.logAlarm(true)},
		{name: "alarm-backlog", aliases: []string{"backlog-alarm", "alarm-lq", "lq-alarm", "alarm-listen-queue", "listen-queue-alarm"}, help: "NAME: raise it when so many clients wait that further ones are turned away", kind: kindList, set: p.addEventKind(alarm.Backlog)},
		{name: "alarm-metric", aliases: []string{"metric-alarm", "metric-threshold"}, help: "key=METRIC,value=N,alarm=NAME[,rate=TIME][,reset=N][,msg=TEXT]: raise an alarm when a number comes to N or above, and again each TIME as long as it stays there", kind: kindList, set: p.setThreshold},
		{name: "alarm-fd", help: "NAME FD[:BYTES] MESSAGE: raise it when there are BYTES to read in a file that the node was started with, such as an eventfd", kind: kindList, set: p.setAlarmFD},
		{name: "alarm-freq", help: "TIME: how long an event is only counted that was told; then its number is told, after twice that time again, and so on", defaultText: "3s", set: setPositiveDuration(&a.Freq)},
		{name: "alarm-msg-size", help: "SIZE: longer messages are cut", defaultText: "8K", set: setSize(&a.Size, maxAlarmSize)},
		{name: "alarm-cheap", help: "accepted; alarms have no threads", kind: kindBool, noOp: true, set: ignore},
		{name: "backtrace-depth", help: "N: lines of the stack that the log and alarms show of a bug; 0: the message only", defaultText: fmt.Sprint(router.DefaultBacktrace), set: setInt(&p.config.Router.Backtrace, 0, maxBacktrace)},
	}
	for i := range rows {
		rows[i].group = groupAlarms
	}
	return rows
}

func (p *alarmParser) setAlarm(e entry) error {
	spec, err := alarm.Parse(e.value)
	if err != nil {
		return err
	}
	if !syntax.IsName(spec.Name) {
		return errors.New("the name comes first, of letters, digits, and . - _ between them")
	}
	if _, err := p.find(spec.Name); err == nil {
		return fmt.Errorf("there is an alarm %q already", spec.Name)
	}
	if reason := alarm.Mute(spec.Action); reason != "" {
		p.notice(e.position, "%s: %s tells nobody: %s", e.key, spec.Name, reason)
	}
	p.config.Alarm.Alarms = append(p.config.Alarm.Alarms, spec)
	return nil
}

func (p *alarmParser) find(name string) (*alarm.Spec, error) {
	all := p.config.Alarm.Alarms
	if i := slices.IndexFunc(all, func(s alarm.Spec) bool { return s.Name == name }); i >= 0 {
		return &all[i], nil
	}
	return nil, fmt.Errorf("there is no alarm %q: add alarm = %s ACTION:ARGS", name, name)
}

// setAlarmOn replaces what an alarm listens to by itself; a second line for it adds to the first.
func (p *alarmParser) setAlarmOn(e entry) error {
	name, list := cutWord(e.value)
	a, err := p.find(name)
	if err != nil {
		return err
	}
	kinds, err := alarm.ParseKinds(list)
	if err != nil {
		return err
	}
	if !p.hasAlarmOn["alarm-on "+name] {
		a.On = nil
	}
	p.hasAlarmOn["alarm-on "+name] = true
	a.On = append(a.On, kinds...)
	return nil
}

// addEventKind adds one kind of event to an alarm, whatever alarm-on says of it.
func (p *alarmParser) addEventKind(kind string) func(entry) error {
	return func(e entry) error {
		a, err := p.find(e.value)
		if err == nil {
			p.alarmKinds = append(p.alarmKinds, [2]string{a.Name, kind})
		}
		return err
	}
}

// setThreshold leaves it to the start to find the number: uWSGI has many that no option makes.
func (p *alarmParser) setThreshold(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	h, given := alarm.Threshold{}, map[string]bool{}
	for _, kv := range pairs {
		given[kv.key] = true
		switch kv.key {
		case "key":
			h.Metric = kv.value
		case "alarm":
			h.Alarm = kv.value
		case "msg":
			h.Text = kv.value
		case "value":
			h.Value, err = strconv.ParseInt(kv.value, 10, 64)
		case "rate":
			h.Rate, err = parseDuration(kv.value)
		case "reset":
			h.Reset = new(int64)
			*h.Reset, err = strconv.ParseInt(kv.value, 10, 64)
		default:
			err = fmt.Errorf("%s is no key of alarm-metric: there are key, value, alarm, rate, reset and msg", quoteName(kv.key))
		}
		if err != nil {
			return err
		}
	}
	if !given["key"] || !given["value"] || !given["alarm"] {
		return errors.New("it needs key=METRIC, value=N and alarm=NAME")
	}
	if _, err = p.find(h.Alarm); err == nil {
		p.config.Alarm.Thresholds = append(p.config.Alarm.Thresholds, h)
		p.thresholds = append(p.thresholds, e)
	}
	return err
}

// setAlarmFD reads NAME FD[:BYTES] MESSAGE.
func (p *alarmParser) setAlarmFD(e entry) error {
	name, rest := cutWord(e.value)
	file, text := cutWord(rest)
	if text == "" {
		return errors.New("it needs the name of an alarm, the number of a file and a message")
	}
	fd, size, sized := strings.Cut(file, ":")
	f := alarm.File{Alarm: name, Bytes: 8, Text: text, Where: e.position.String()}
	var err error
	if f.FD, err = parseIntInRange(fd, 3, 1<<20); err == nil && sized {
		f.Bytes, err = parseIntInRange(size, 1, maxAlarmSize)
	}
	if err == nil {
		_, err = p.find(name)
	}
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(p.config.Alarm.Files, func(other alarm.File) bool { return other.FD == f.FD }); i >= 0 {
		return fmt.Errorf("file %d has an alarm already, from %s", f.FD, p.config.Alarm.Files[i].Where)
	}
	p.config.Alarm.Files = append(p.config.Alarm.Files, f)
	return nil
}

// logAlarm reads NAME,... REGEXP.
func (p *alarmParser) logAlarm(not bool) func(entry) error {
	return func(e entry) error {
		names, pattern := cutWord(e.value)
		if pattern == "" {
			return errors.New("it needs the name of an alarm and a regular expression")
		}
		line := alarm.Line{Not: not}
		for name := range strings.SplitSeq(names, ",") {
			if _, err := p.find(name); err != nil {
				return err
			}
			line.Alarms = append(line.Alarms, name)
		}
		var err error
		if line.Pattern, err = regexp.Compile(pattern); err != nil {
			return fmt.Errorf("%w (what looks ahead or behind is not known here: not-log-alarm leaves lines out)", err)
		}
		p.config.Alarm.Lines = append(p.config.Alarm.Lines, line)
		return nil
	}
}

// finish does what must not depend on the order of the options.
func (p *alarmParser) finish() {
	for _, k := range p.alarmKinds {
		if a, err := p.find(k[0]); err == nil && !slices.Contains(a.On, k[1]) {
			a.On = append(a.On, k[1])
		}
	}
	for i, e := range p.thresholds {
		if metric := p.config.Alarm.Thresholds[i].Metric; !p.isMetric(metric) {
			p.fail(e.position, fmt.Errorf("%s: there is no metric %q: define it with metric = name=%s, or take one of uWSGI's statistics", e.key, metric, metric))
		}
	}
	if _, given := p.seen["backtrace-depth"]; !given {
		p.config.Router.Backtrace = router.DefaultBacktrace
	}
}

// isMetric says whether a name is one of a metric of the ini, or has the form of those of uWSGI.
func (p *alarmParser) isMetric(name string) bool {
	return slices.ContainsFunc(p.config.Router.Metrics, func(m router.MetricSpec) bool { return m.Name == name }) || stats.IsNumber(name)
}

var (
	alarmKey  = regexp.MustCompile(`://[^/@\s;]*@`) // the key of a DSN stands there alone
	alarmPass = regexp.MustCompile(`(;\s*(?:auth_pass|apikey)\s*=)[^;]*`)
	alarmPath = regexp.MustCompile(`(://[^/?;\s]+[/?])[^;\s]+`) // of web hooks it is the password
)

// maskAlarm hides the accounts and keys of an alarm, and where on a machine it sends to.
func maskAlarm(value string) string {
	name, action := cutWord(value)
	if strings.HasPrefix(action, "cmd:") {
		return maskPasswords(value)
	}
	action = alarmKey.ReplaceAllString(action, "://"+redacted+"@")
	action = alarmPass.ReplaceAllString(action, "${1}"+redacted)
	return name + " " + alarmPath.ReplaceAllString(action, "${1}"+redacted)
}
