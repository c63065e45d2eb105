package configdiff

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
)

// Config is the part of a node's configuration that is compared.
type Config struct {
	Legions map[string][]string // what the node would run as lord, such as "daemon app", by legion; none for an arbiter
	Options map[string][]string // the values of each option, in order; compared among the nodes of a role
	Shared  map[string][]string // settings such as "limit api"; compared among the nodes that have them, in either role
	Timing  map[string][]string // "legion-timing NAME" of each legion, without the settings that its candidates announce
	Client  bool                // the node's role

	// Renamed has the current name of each item that Legions lists under the name that earlier releases compare.
	Renamed map[string]string

	// Zones has the machine's time zone for each legion in Legions that has a cron job whose schedule depends on it.
	Zones map[string]*time.Location
}

// summary is a Config with an HMAC in place of the values of each option and setting.
type summary struct {
	Legions map[string][]string `json:"legions"`
	Options map[string][]byte   `json:"options"` // nil if the node did not reply
	Shared  map[string][]byte   `json:"shared"`
	Timing  map[string][]byte   `json:"timing,omitempty"`
	Client  bool                `json:"client"`
	Renamed map[string]string   `json:"renamed,omitempty"`
}

func (c Config) summarize(key string) summary {
	return summary{
		Legions: c.Legions,
		Options: hashValues(key, c.Options),
		Shared:  hashValues(key, c.Shared),
		Timing:  hashValues(key, c.Timing),
		Client:  c.Client,
		Renamed: c.Renamed,
	}
}

func hashValues(key string, byName map[string][]string) map[string][]byte {
	sums := map[string][]byte{}
	for name, values := range byName {
		mac := hmac.New(sha256.New, []byte(key))
		fmt.Fprintf(mac, "%s %q", name, values)
		sums[name] = mac.Sum(nil)
	}
	return sums
}

// renameItems gives the items of all legions their current names. A node of an earlier release does not know those, so it
// gets the names of another node.
func renameItems(replies []host.Reply[summary]) {
	known := map[string]string{}
	for _, r := range replies {
		maps.Copy(known, r.Value.Renamed)
	}

	for _, r := range replies {
		for _, items := range r.Value.Legions {
			for i, item := range items {
				items[i] = cmp.Or(r.Value.Renamed[item], known[item], item)
			}
		}
	}
}

// legionProblems returns one problem for each legion whose candidates differ. nodes is indexed by node name.
func legionProblems(nodes map[string]summary) (problems []host.Problem) {
	candidates, holders := map[string][]string{}, map[string]map[string][]string{} // by legion, and by legion and item
	for _, node := range slices.Sorted(maps.Keys(nodes)) {
		for legion, items := range nodes[node].Legions {
			candidates[legion] = append(candidates[legion], node)
			if holders[legion] == nil {
				holders[legion] = map[string][]string{}
			}
			for _, item := range items {
				holders[legion][item] = append(holders[legion][item], node)
			}
		}
	}

	for legion, all := range candidates {
		var blamed string // a node of the minority
		var details []string
		for _, item := range slices.Sorted(maps.Keys(holders[legion])) {
			with := holders[legion][item]
			without := slices.DeleteFunc(slices.Clone(all), func(node string) bool { return slices.Contains(with, node) })
			if len(without) > len(with) {
				blamed = cmp.Or(blamed, with[0])
			}
			if len(without) > 0 {
				blamed = cmp.Or(blamed, without[0])
				details = append(details, fmt.Sprintf("%s is configured on %s but not on %s",
					item, host.ListNames(with), host.ListNames(without)))
			}
		}

		if len(details) > 0 {
			problems = append(problems, host.Problem{
				Kind: clusterhealth.ConfigDiffers, Node: blamed, Subject: legion,
				Cause:  "the candidates of legion " + legion + " differ: " + strings.Join(details, "; "),
				Remedy: "copy the correct configuration to every node, then run `cohort reload --all`",
			})
		}
	}
	return problems
}

// optionNotices returns one notice for each way in which options divide the nodes. nodes is indexed by node name.
func optionNotices(nodes map[string]summary) (notices []api.Notice) {
	voters := map[string]map[string][]byte{}
	clients := map[string]map[string][]byte{}
	shared := map[string]map[string][]byte{}
	for node, s := range nodes {
		shared[node] = s.Shared
		switch {
		case s.Options == nil:
		case s.Client:
			clients[node] = s.Options
		default:
			voters[node] = s.Options
		}
	}

	differing := divisions{}
	exempt := func(node, option string) bool { return nodes[node].exemptFrom(option) }
	differing.add(voters, true, exempt)
	differing.add(clients, true, exempt)
	differing.add(shared, false, exempt)
	differing.add(witnessTiming(nodes), false, func(string, string) bool { return false })

	for _, division := range slices.Sorted(maps.Keys(differing)) {
		names := differing[division]
		slices.Sort(names)
		notices = append(notices, api.Notice{
			Kind:    "options-differ",
			Message: "options differ between " + division + ": " + strings.Join(slices.Compact(names), ", "),
		})
	}
	return notices
}

// divisions holds the names of the options that differ, by the description of the groups of nodes that agree.
type divisions map[string][]string

// add compares sums, which is indexed by node and option. If unsetDiffers is false, it compares each option only among the
// nodes that have it. It skips the options from which a node is exempt.
func (d divisions) add(sums map[string]map[string][]byte, unsetDiffers bool, exempt func(node, option string) bool) {
	names := map[string][]byte{}
	for _, options := range sums {
		maps.Copy(names, options)
	}

	order := slices.Sorted(maps.Keys(sums))
	for name := range names {
		agreeing := map[string][]string{} // node names, by HMAC
		for _, node := range order {
			if sum, set := sums[node][name]; (set || unsetDiffers) && !exempt(node, name) {
				agreeing[string(sum)] = append(agreeing[string(sum)], node)
			}
		}

		if len(agreeing) > 1 {
			division := describeGroups(slices.Collect(maps.Values(agreeing)))
			d[division] = append(d[division], name)
		}
	}
}

// maxGroups is the number of groups that a notice lists. A value that depends on the machine makes one group of each node.
const maxGroups = 3

func describeGroups(groups [][]string) string {
	var texts []string
	for _, group := range groups {
		texts = append(texts, "("+host.ListNames(group)+")")
	}

	slices.Sort(texts)
	if len(texts) > maxGroups+1 {
		texts = append(texts[:maxGroups], fmt.Sprintf("%d more groups", len(texts)-maxGroups))
	}
	return strings.Join(texts, " and ")
}
