package configdiff

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
)

// Config is the part of a node's configuration that is compared.
type Config struct {
	Legions map[string][]string // what the node would run as lord, such as "daemon app", by legion; none for an arbiter
	Options map[string][]string // the values of each option, in order
}

// summary is a Config with an HMAC in place of the values of each option.
type summary struct {
	Legions map[string][]string `json:"legions"`
	Options map[string][]byte   `json:"options"` // nil if the node did not reply
}

func (c Config) summarize(key string) summary {
	s := summary{Legions: c.Legions, Options: map[string][]byte{}}
	for name, values := range c.Options {
		mac := hmac.New(sha256.New, []byte(key))
		fmt.Fprintf(mac, "%s %q", name, values)
		s.Options[name] = mac.Sum(nil)
	}
	return s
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
					item, strings.Join(with, ", "), strings.Join(without, ", ")))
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
	names := map[string][]byte{}
	for _, s := range nodes {
		maps.Copy(names, s.Options)
	}

	differing, order := map[string][]string{}, slices.Sorted(maps.Keys(nodes)) // option names, by division
	for _, name := range slices.Sorted(maps.Keys(names)) {
		agreeing := map[string][]string{} // node names, by HMAC
		for _, node := range order {
			if options := nodes[node].Options; options != nil {
				agreeing[string(options[name])] = append(agreeing[string(options[name])], node)
			}
		}

		var groups []string
		for _, group := range agreeing {
			groups = append(groups, "("+strings.Join(group, ", ")+")")
		}

		slices.Sort(groups)
		if len(groups) > 1 {
			division := strings.Join(groups, " and ")
			differing[division] = append(differing[division], name)
		}
	}

	for _, division := range slices.Sorted(maps.Keys(differing)) {
		notices = append(notices, api.Notice{
			Kind:    "options-differ",
			Message: "options differ between " + division + ": " + strings.Join(differing[division], ", "),
		})
	}
	return notices
}
