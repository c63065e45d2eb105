package configdiff

import (
	"slices"
	"strings"
)

// candidateOptions lists the options that a witness does not need, because they describe what a lord runs and how it is reached.
var candidateOptions = strings.Fields(`legion-attach-daemon legion-attach-daemon2 legion-smart-attach-daemon
	legion-smart-attach-daemon2 legion-cron legion-touch-exec legion-lord legion-unlord legion-hook-timeout legion-on-stop-failure
	legion-vip legion-check legion-forward daemons-stop-grace daemons-uid`)

// isWitness reports whether the node is a voter that has legions, and is an arbiter in all of them.
func (s summary) isWitness() bool { return !s.Client && len(s.Timing) > 0 && len(s.Legions) == 0 }

// exemptFrom reports whether the node is left out of the comparison of an option. A legion's name may follow that of the option.
func (s summary) exemptFrom(option string) bool {
	if !s.isWitness() {
		return false
	}

	name, _, _ := strings.Cut(option, " ")
	_, isSet := s.Options[option]
	return name == "legion-timing" || (!isSet && slices.Contains(candidateOptions, name))
}

// witnessTiming returns the Timing of the voters, by node name, or nil if there is no witness. It replaces the comparison of a
// witness's legion-timing, whose stop-grace and cleanup need not agree with those of the candidates.
func witnessTiming(nodes map[string]summary) map[string]map[string][]byte {
	timing := map[string]map[string][]byte{}
	hasWitness := false
	for node, s := range nodes {
		hasWitness = hasWitness || s.isWitness()
		if !s.Client {
			timing[node] = s.Timing
		}
	}

	if !hasWitness {
		return nil
	}
	return timing
}
