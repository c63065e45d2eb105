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
	own        map[string]bool // "alarm-on NAME": it was given
	alarmKinds [][2]string     // alarms, and what raises them whatever alarm-on says
	thresholds []entry         // alarm-metric
}

const (
	mostAlarmSize = 1 << 20
	mostBacktrace = 1000
)

// options makes the rows of who is to hear of what.
func (r *alarmParser) options() []option {
	a := &r.config.Alarm
	rows := []option{
		{name: "alarm", help: "NAME ACTION:ARGS: a way to tell people: log, cmd:COMMAND, https://URL, curl:URL, smtp://HOST;mail_to=ADDRESS, airbrake:URL;apikey=KEY, sentry:DSN", kind: list, first: true, mask: maskAlarm, set: r.setAlarm},
		{name: "alarm-on", help: "NAME EVENT,...: what raises an alarm: " + strings.Join(alarm.Kinds(), ", ") + "; or errors, all, none", value: "errors for airbrake and sentry", kind: list, set: r.setAlarmOn},
		{name: "alarm-panic", aliases: []string{"alarm-segfault", "segfault-alarm"}, help: "NAME: raise it when a bug of cohort ends a request", kind: list, set: r.alarmFor(alarm.Panic)},
		{name: "log-alarm", aliases: []string{"alarm-log"}, help: "NAME,... REGEXP: raise alarms when a line of the log matches", kind: list, set: r.logAlarm(false)},
		{name: "not-log-alarm", aliases: []string{"not-alarm-log"}, help: "NAME,... REGEXP: lines that match do not raise them by the log-alarm options after this one", kind: list, set: r.logAlarm(true)},
		{name: "alarm-backlog", aliases: []string{"backlog-alarm", "alarm-lq", "lq-alarm", "alarm-listen-queue", "listen-queue-alarm"}, help: "NAME: raise it when so many clients wait that further ones are turned away", kind: list, set: r.alarmFor(alarm.Backlog)},
		{name: "alarm-metric", aliases: []string{"metric-alarm", "metric-threshold"}, help: "key=METRIC,value=N,alarm=NAME[,rate=TIME][,reset=N][,msg=TEXT]: raise an alarm when a number comes to N or above, and again each TIME as long as it stays there", kind: list, set: r.setThreshold},
		{name: "alarm-fd", help: "NAME FD[:BYTES] MESSAGE: raise it when there are BYTES to read in a file that the node was started with, such as an eventfd", kind: list, set: r.setAlarmFile},
		{name: "alarm-freq", help: "TIME: how long an event is only counted that was told; then its number is told, after twice that time again, and so on", value: "3s", set: positive(&a.Freq)},
		{name: "alarm-msg-size", help: "SIZE: longer messages are cut", value: "8K", set: size(&a.Size, mostAlarmSize)},
		{name: "alarm-cheap", help: "accepted; alarms have no threads", kind: yesNo, idle: true, set: ignore},
		{name: "backtrace-depth", help: "N: lines of the stack that the log and alarms show of a bug; 0: the message only", value: fmt.Sprint(router.DefaultBacktrace), set: count(&r.config.Router.Backtrace, 0, mostBacktrace)},
	}
	for i := range rows {
		rows[i].group = groupAlarms
	}
	return rows
}

func (r *alarmParser) setAlarm(e entry) error {
	spec, err := alarm.Parse(e.value)
	if err != nil {
		return err
	}
	if !syntax.IsName(spec.Name) {
		return errors.New("the name comes first, of letters, digits, and . - _ between them")
	}
	if _, err := r.alarm(spec.Name); err == nil {
		return fmt.Errorf("there is an alarm %q already", spec.Name)
	}
	if why := alarm.Mute(spec.Action); why != "" {
		r.notice(e.place, "%s: %s tells nobody: %s", e.key, spec.Name, why)
	}
	r.config.Alarm.Alarms = append(r.config.Alarm.Alarms, spec)
	return nil
}

func (r *alarmParser) alarm(name string) (*alarm.Spec, error) {
	all := r.config.Alarm.Alarms
	if i := slices.IndexFunc(all, func(s alarm.Spec) bool { return s.Name == name }); i >= 0 {
		return &all[i], nil
	}
	return nil, fmt.Errorf("there is no alarm %q: add alarm = %s ACTION:ARGS", name, name)
}

// setAlarmOn replaces what an alarm listens to by itself; a second line for it adds to the first.
func (r *alarmParser) setAlarmOn(e entry) error {
	name, list := cutWord(e.value)
	a, err := r.alarm(name)
	if err != nil {
		return err
	}
	kinds, err := alarm.ParseKinds(list)
	if err != nil {
		return err
	}
	if !r.own["alarm-on "+name] {
		a.On = nil
	}
	r.own["alarm-on "+name] = true
	a.On = append(a.On, kinds...)
	return nil
}

// alarmFor adds one kind of event to an alarm, whatever alarm-on says of it.
func (r *alarmParser) alarmFor(kind string) func(entry) error {
	return func(e entry) error {
		a, err := r.alarm(e.value)
		if err == nil {
			r.alarmKinds = append(r.alarmKinds, [2]string{a.Name, kind})
		}
		return err
	}
}

// setThreshold leaves it to the start to find the number: uWSGI has many that no option makes.
func (r *alarmParser) setThreshold(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	h, given := alarm.Threshold{}, map[string]bool{}
	for _, p := range pairs {
		given[p.key] = true
		switch p.key {
		case "key":
			h.Metric = p.value
		case "alarm":
			h.Alarm = p.value
		case "msg":
			h.Text = p.value
		case "value":
			h.Value, err = strconv.ParseInt(p.value, 10, 64)
		case "rate":
			h.Rate, err = parseTime(p.value)
		case "reset":
			h.Reset = new(int64)
			*h.Reset, err = strconv.ParseInt(p.value, 10, 64)
		default:
			err = fmt.Errorf("%s is no key of alarm-metric: there are key, value, alarm, rate, reset and msg", quoteName(p.key))
		}
		if err != nil {
			return err
		}
	}
	if !given["key"] || !given["value"] || !given["alarm"] {
		return errors.New("it needs key=METRIC, value=N and alarm=NAME")
	}
	if _, err = r.alarm(h.Alarm); err == nil {
		r.config.Alarm.Thresholds = append(r.config.Alarm.Thresholds, h)
		r.thresholds = append(r.thresholds, e)
	}
	return err
}

// setAlarmFile reads NAME FD[:BYTES] MESSAGE.
func (r *alarmParser) setAlarmFile(e entry) error {
	name, rest := cutWord(e.value)
	file, text := cutWord(rest)
	if text == "" {
		return errors.New("it needs the name of an alarm, the number of a file and a message")
	}
	fd, size, sized := strings.Cut(file, ":")
	f := alarm.File{Alarm: name, Bytes: 8, Text: text, Where: e.place.String()}
	var err error
	if f.FD, err = parseCount(fd, 3, 1<<20); err == nil && sized {
		f.Bytes, err = parseCount(size, 1, mostAlarmSize)
	}
	if err == nil {
		_, err = r.alarm(name)
	}
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(r.config.Alarm.Files, func(other alarm.File) bool { return other.FD == f.FD }); i >= 0 {
		return fmt.Errorf("file %d has an alarm already, from %s", f.FD, r.config.Alarm.Files[i].Where)
	}
	r.config.Alarm.Files = append(r.config.Alarm.Files, f)
	return nil
}

// logAlarm reads NAME,... REGEXP.
func (r *alarmParser) logAlarm(not bool) func(entry) error {
	return func(e entry) error {
		names, pattern := cutWord(e.value)
		if pattern == "" {
			return errors.New("it needs the name of an alarm and a regular expression")
		}
		line := alarm.Line{Not: not}
		for name := range strings.SplitSeq(names, ",") {
			if _, err := r.alarm(name); err != nil {
				return err
			}
			line.Alarms = append(line.Alarms, name)
		}
		var err error
		if line.Pattern, err = regexp.Compile(pattern); err != nil {
			return fmt.Errorf("%w (what looks ahead or behind is not known here: not-log-alarm leaves lines out)", err)
		}
		r.config.Alarm.Lines = append(r.config.Alarm.Lines, line)
		return nil
	}
}

// finishAlarms does what must not depend on the order of the options.
func (r *alarmParser) finishAlarms() {
	for _, k := range r.alarmKinds {
		if a, err := r.alarm(k[0]); err == nil && !slices.Contains(a.On, k[1]) {
			a.On = append(a.On, k[1])
		}
	}
	for i, e := range r.thresholds {
		if metric := r.config.Alarm.Thresholds[i].Metric; !r.isNumber(metric) {
			r.fail(e.place, fmt.Errorf("%s: there is no metric %q: define it with metric = name=%s, or take one of uWSGI's statistics", e.key, metric, metric))
		}
	}
	if _, given := r.seen["backtrace-depth"]; !given {
		r.config.Router.Backtrace = router.DefaultBacktrace
	}
}

// isNumber says whether a name is one of a metric of the ini, or has the form of those of uWSGI.
func (r *alarmParser) isNumber(name string) bool {
	return slices.ContainsFunc(r.config.Router.Metrics, func(m router.MetricSpec) bool { return m.Name == name }) || stats.IsNumber(name)
}

var (
	alarmKey  = regexp.MustCompile(`://[^/@\s;]*@`) // the key of a DSN stands there alone
	alarmPass = regexp.MustCompile(`(;\s*(?:auth_pass|apikey)\s*=)[^;]*`)
	alarmPath = regexp.MustCompile(`(://[^/?;\s]+[/?])[^;\s]+`) // of web hooks it is the password
)

// maskAlarm hides the accounts and keys of an alarm, and where on a machine it sends to.
func maskAlarm(value string) string {
	name, deed := cutWord(value)
	if strings.HasPrefix(deed, "cmd:") {
		return maskPasswords(value)
	}
	deed = alarmKey.ReplaceAllString(deed, "://"+hidden+"@")
	deed = alarmPass.ReplaceAllString(deed, "${1}"+hidden)
	return name + " " + alarmPath.ReplaceAllString(deed, "${1}"+hidden)
}
