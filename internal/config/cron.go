package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/cron"
)

// cronParser parses the options for scheduled jobs.
type cronParser struct {
	*parserState
	legions *legionParser

	cronLimit time.Duration // of jobs that have none of their own
}

// options makes the rows of what runs by the clock.
func (r *cronParser) options() []option {
	return []option{
		{name: "cron", help: "MINUTE HOUR DAY MONTH WEEKDAY COMMAND: a command that runs on every node when the clock shows this. -1 is any, -N every N; crontab's 0 3 * * mon-fri, @daily and @every 90s work too", group: groupDaemons, kind: list, set: r.setCron(false, false)},
		{name: "unique-cron", help: "MINUTE HOUR DAY MONTH WEEKDAY COMMAND: the same, and it does not begin while it still runs", group: groupDaemons, kind: list, set: r.setCron(false, true)},
		{name: "legion-cron", aliases: []string{"cron-legion"}, help: "NAME MINUTE HOUR DAY MONTH WEEKDAY COMMAND: the same, where the legion's lord is, once in the whole cluster", group: groupDaemons, kind: list, set: r.setCron(true, false)},
		{name: "unique-legion-cron", aliases: []string{"unique-cron-legion"}, help: "NAME MINUTE HOUR DAY MONTH WEEKDAY COMMAND: the same, and it does not begin while it still runs", group: groupDaemons, kind: list, set: r.setCron(true, true)},
		{name: "cron2", help: "KEY=VALUE,... COMMAND: the same with keys, which may all be left out: minute, hour, day, month, week, every, tz, legion, unique, harakiri, name, jitter, missed=skip|run-once", group: groupDaemons, kind: list, set: r.setCron2},
		{name: "cron-harakiri", help: "TIME: most time a command of cron may take, if it has no harakiri of its own", group: groupDaemons, set: positive(&r.cronLimit)},
	}
}

// unlimited marks a job until all is read: cron-harakiri is not for it.
const unlimited = -1

func (r *cronParser) setCron(ofLegion, unique bool) func(entry) error {
	return func(e entry) error {
		job, line := cron.Job{Unique: unique}, e.value
		if ofLegion {
			l, rest, err := r.legions.legionOf(e.value)
			if err != nil {
				return err
			}
			job.Legion, line = l.Name, rest
		}
		var err error
		if job.Schedule, job.Command, err = cron.ParseLine(line); err != nil {
			return err
		}
		return r.addCron(e, job)
	}
}

// cronKeys are the keys of cron2, those of the schedule first.
var cronKeys = []string{"minute", "hour", "day", "month", "week", "every", "tz", "legion", "unique", "harakiri", "name", "jitter", "missed"}

// setCron2 reads KEY=VALUE,... COMMAND. Without a = in the first word all of it is the command, as in uWSGI.
func (r *cronParser) setCron2(e entry) error {
	keys, command := cutWord(e.value)
	if !strings.Contains(keys, "=") {
		keys, command = "", e.value
	}
	if command == "" {
		return errors.New("the command is missing: write KEY=VALUE,... COMMAND")
	}
	pairs, err := parsePairs(keys)
	if err != nil {
		return err
	}
	job, fields, every := cron.Job{Command: command}, [5]string{"*", "*", "*", "*", "*"}, ""
	var errs []error
	for _, p := range pairs {
		switch i := slices.Index(cronKeys, p.key); {
		case i >= 0 && i < len(fields):
			fields[i] = p.value
		case p.key == "every":
			every = p.value
		default:
			if err := r.setCronKey(&job, p); err != nil {
				errs = append(errs, err)
			}
		}
	}
	job.Schedule, err = cron.Parse(fields)
	if every != "" && err == nil {
		if fields != [5]string{"*", "*", "*", "*", "*"} {
			err = errors.New("every does not go with minute, hour, day, month and week")
		} else {
			job.Schedule, err = cron.Every(every)
		}
	}
	if err := errors.Join(append(errs, err)...); err != nil {
		return err
	}
	return r.addCron(e, job)
}

func (r *cronParser) setCronKey(job *cron.Job, p pair) (err error) {
	switch p.key {
	case "tz":
		if job.Zone, err = time.LoadLocation(p.value); err != nil || p.value == "" {
			err = fmt.Errorf("%q is no time zone: write a name such as Europe/Berlin or UTC", p.value)
		}
	case "legion":
		_, err = r.legions.legion(p.value)
		job.Legion = p.value
	case "unique":
		job.Unique = parseFlag(p.value)
	case "harakiri":
		if job.Limit, err = parseTime(p.value); job.Limit == 0 {
			job.Limit = unlimited
		}
	case "name":
		err = word(&job.Name)(entry{value: p.value})
		job.Named = true
	case "jitter":
		job.Jitter, err = parseTime(p.value)
	case "missed":
		err = choice(&job.RunOnce, "skip", "run-once")(entry{value: p.value})
	default:
		if near, found := nearest(p.key, cronKeys); found {
			return fmt.Errorf("%s is no key of cron2: did you mean %s?", quoteName(p.key), near)
		}
		return fmt.Errorf("%s is no key of cron2: there are %s", quoteName(p.key), strings.Join(cronKeys, ", "))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", p.key, err)
	}
	return nil
}

func (r *cronParser) addCron(e entry, job cron.Job) error {
	if job.Zone == nil {
		job.Zone = time.Local
	}
	job.Where = e.place.String()
	jobs := &r.config.Crons
	named := func(name string) int {
		return slices.IndexFunc(*jobs, func(j cron.Job) bool { return j.Name == name })
	}
	if job.Named {
		if i := named(job.Name); i >= 0 {
			return fmt.Errorf("the job of %s is called %s already", (*jobs)[i].Where, job.Name)
		}
	} else {
		job.Name = numbered(programOf(job.Command, "job"), func(name string) bool { return named(name) >= 0 })
	}
	if i := slices.IndexFunc(*jobs, func(j cron.Job) bool { return j.Key() == job.Key() }); i >= 0 {
		return fmt.Errorf("this is the same job as that of %s: give it another name= in cron2 if it is to run twice", (*jobs)[i].Where)
	}
	*jobs = append(*jobs, job)
	return job.Check()
}

// finishCrons gives the common limit to those that have none of their own.
func (r *cronParser) finishCrons() {
	for i := range r.config.Crons {
		switch j := &r.config.Crons[i]; j.Limit {
		case 0:
			j.Limit = r.cronLimit
		case unlimited:
			j.Limit = 0
		}
	}
}
