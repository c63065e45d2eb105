package upgrade

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
)

// Singleton is one identity of something that only the lord of a legion may run or hold. A daemon or cron job with an
// explicit name has two: that name and its command.
type Singleton struct {
	Legion string `json:"legion"`
	Key    string `json:"key"`   // compared between versions; may contain secrets
	Label  string `json:"label"` // for messages
}

// Singletons returns the daemons, lord hooks, cron jobs and floating IPs of the legions of cfg.
func Singletons(cfg *config.Config) (all []Singleton) {
	add := func(legion, key, label string) {
		if legion != "" {
			key = strings.Join(strings.Fields(key), " ") // an editor may respace a command
			all = append(all, Singleton{Legion: legion, Key: key, Label: label})
		}
	}

	for _, d := range cfg.Daemons {
		add(d.Legion, "command "+daemons.QuotedCommand(d), "daemon "+d.Name)
		if d.Named {
			add(d.Legion, "daemon "+d.Name, "daemon "+d.Name)
		}
	}

	for _, j := range cfg.Crons {
		add(j.Legion, "command "+daemons.ShellQuote(j.Command), "cron job "+j.Name)
		if j.Named {
			add(j.Legion, "cron "+j.Name, "cron job "+j.Name)
		}
	}

	for _, l := range cfg.Legions {
		for _, command := range l.Lord {
			add(l.Name, "command "+daemons.ShellQuote(command), "lord hook "+config.ProgramName(command))
		}
		for _, a := range cfg.VIPsOf(l.Name) {
			address := "address " + a.Prefix.Addr().String()
			add(l.Name, address, address)
		}
	}
	return all
}

// Moves describes what one legion loses and another gains between two configurations, by the legion that loses it. The
// two leases are independent, so both lords would run it while the nodes have different configurations.
func Moves(current, next []Singleton) map[string][]string {
	moves := map[string][]string{}
	gained := subtract(next, current)
	for _, from := range subtract(current, next) {
		for _, to := range gained {
			text := fmt.Sprintf("%s to legion %s", from.Label, to.Legion)
			if from.Key == to.Key && !slices.Contains(moves[from.Legion], text) {
				moves[from.Legion] = append(moves[from.Legion], text)
			}
		}
	}
	return moves
}

// subtract returns the elements of a that b does not have in the same legion.
func subtract(a, b []Singleton) []Singleton {
	return slices.DeleteFunc(slices.Clone(a), func(s Singleton) bool {
		return slices.ContainsFunc(b, func(o Singleton) bool { return o.Legion == s.Legion && o.Key == s.Key })
	})
}
