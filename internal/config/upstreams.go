package config

import (
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/proxy"
)

// upstreamOptions are the options whose values are [KIND:]ADDRESS. Each also has an alias that starts with fastrouter-.
var upstreamOptions = []string{"http-to", "http-fallback"}

func hasProtocol(upstream string) bool {
	kind, _, found := strings.Cut(upstream, ":")
	return found && proxy.IsProtocol(kind)
}

// addUpstreamProtocols gives each upstream without a protocol its default one. The value then means the same in any section,
// such as that of WriteOptions.
func (ld *loader) addUpstreamProtocols(entries []entry) []entry {
	writtenForCohort := !ld.input.HasUWSGISection && slices.ContainsFunc(entries, func(e entry) bool { return e.section == "cohort" })
	for i := range entries {
		e := &entries[i]
		if e.placeholder || e.value == "" || !slices.Contains(upstreamOptions, ld.options[e.key].name) {
			continue
		}
		if hasProtocol(e.value) {
			ld.explicitProtocols[e.position] = true
			continue
		}

		var isHTTP bool
		switch {
		case strings.HasPrefix(e.key, "fastrouter-"), strings.Contains(e.value, ","): // only uwsgi has modifiers
		case e.section == "cohort":
			isHTTP = true
		case e.section == "": // a flag or an environment variable
			isHTTP = !ld.input.HasUWSGISection
		default:
			isHTTP = writtenForCohort
		}

		if isHTTP {
			e.value = "http:" + e.value
		} else {
			e.value = "uwsgi:" + e.value
		}
	}
	return entries
}

// upstreamLine returns the line of e with "uwsgi:" before its address, if the conversion would otherwise change its protocol.
func (c *converter) upstreamLine(e entry, line string) string {
	explicit := hasProtocol(e.value) || c.explicitProtocols[position{File: c.file.Name, Line: e.Line}]
	becomesCohort := c.input.HasUWSGISection && c.file.Section == "" && e.section != "cohort"
	if !slices.Contains(upstreamOptions, e.key) || e.value == "" || explicit || !becomesCohort {
		return line
	}

	_, afterKey, _ := strings.Cut(line, e.key)
	_, value, _ := strings.Cut(afterKey, "=")
	value = strings.TrimLeft(value, " \t")
	if value == "" { // the name of the option has a placeholder
		return line
	}
	return strings.TrimSuffix(line, value) + "uwsgi:" + value
}
