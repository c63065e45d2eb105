package configdiff

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/host"
)

// TimeZoneDiffers means that a legion's cron jobs are due at different times, depending on which candidate is lord.
var TimeZoneDiffers = host.DefineProblem("time-zone-differs", host.Advisory)

// zonesMethod returns the zoneRules of each entry of Config.Zones.
var zonesMethod = host.Method[host.None, map[string]string]{Name: "config.zones", Timeout: 2 * time.Second}

// zoneRules describes the UTC offsets of zone during the next year. Neither the name of a zone nor its past affects a schedule.
func zoneRules(zone *time.Location, now time.Time) string {
	const day = 24 * time.Hour
	at := now.Truncate(day) // the same on all nodes, except for a moment at midnight
	until := at.Add(366 * day)

	_, offset := at.In(zone).Zone()
	rules := []string{fmt.Sprint(offset)}
	for at.Before(until) {
		if _, next := at.In(zone).Zone(); next != offset {
			offset = next
			rules = append(rules, fmt.Sprint(offset, " from ", at.Unix()))
		}

		_, end := at.In(zone).ZoneBounds()
		if !end.After(at) { // there is no transition, or ZoneBounds has omitted the last day of a leap year
			end = at.Truncate(day).Add(day)
		}
		at = end
	}
	return strings.Join(rules, ", ")
}

func (c Config) zoneRules(now time.Time) map[string]string {
	rules := map[string]string{}
	for legion, zone := range c.Zones {
		rules[legion] = zoneRules(zone, now)
	}
	return rules
}

// fetchZones returns the replies of the live nodes to zonesMethod, by node name. A node without such jobs requests none.
func (c *Checker) fetchZones(ctx context.Context) map[string]map[string]string {
	if len(c.local().Zones) == 0 {
		return nil
	}

	replies := zonesMethod.CallAll(ctx, c.host, c.host.LiveMembers(), host.None{})
	c.mu.Lock()
	defer c.mu.Unlock()
	nodes := map[string]map[string]string{}
	for _, r := range replies {
		if r.Err != nil { // a lost reply must not clear a problem
			r.Value = c.zones[r.From.Name]
		}
		nodes[r.From.Name] = r.Value
	}

	c.zones = nodes
	return nodes
}

// zoneProblems returns one problem for each legion whose candidates have different rules. nodes is indexed by node name and legion.
func zoneProblems(nodes map[string]map[string]string) (problems []host.Problem) {
	agreeing := map[string]map[string][]string{} // node names, by legion and rules
	for _, node := range slices.Sorted(maps.Keys(nodes)) {
		for legion, rules := range nodes[node] {
			if agreeing[legion] == nil {
				agreeing[legion] = map[string][]string{}
			}
			agreeing[legion][rules] = append(agreeing[legion][rules], node)
		}
	}

	for legion, byRules := range agreeing {
		if len(byRules) == 1 {
			continue
		}

		groups := slices.SortedFunc(maps.Values(byRules), slices.Compare)
		minority := slices.MinFunc(groups, func(a, b []string) int { return len(a) - len(b) })
		problems = append(problems, host.Problem{
			Kind: TimeZoneDiffers, Node: minority[0], Subject: legion,
			Cause: fmt.Sprintf("legion %s has cron jobs without tz=, and the time zone differs between %s, "+
				"so a change of lord can repeat or miss a run", legion, describeGroups(groups)),
			Remedy: "define those jobs with cron2 and tz=, or give the machines one time zone; then run `cohort reload --all`",
		})
	}
	return problems
}
