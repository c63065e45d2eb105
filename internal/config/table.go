package config

import "slices"

// optionKind says what it means that an option is given more than once.
type optionKind int

const (
	kindSingle      optionKind = iota // the last one counts
	kindBool                          // yes or no, the last one counts
	kindBare                          // it stands alone, without a value
	kindList                          // all count, in their order
	kindAddressList                   // as list, but those on the command line replace those of the file: where a node is
)

func (k optionKind) single() bool { return k == kindSingle || k == kindBool }

func (k optionKind) String() string {
	return [...]string{"last counts", "yes or no", "stands alone", "repeatable", "repeatable; the command line replaces the file"}[k]
}

// option is one row of the table.
type option struct {
	name        string
	aliases     []string // other names of it
	help        string   // "ARGUMENT: what it does", or "what it does" for a flag
	group       string
	defaultText string // default, as it is shown
	kind        optionKind
	slot        string                    // options that say the same thing share one; empty: the name
	priority    bool                      // set before the others, which name what it defines
	set         func(entry) error         // when all is read
	directive   func(*sourceFile, entry)  // while it is being read, instead: groupLanguage
	opensBlock  bool                      // the lines behind it go through it
	noOp        bool                      // accepted, and nothing to do
	template    bool                      // a %(name) in it that nothing defines is meant for later
	mask        func(value string) string // hides what is secret in a value; nil: what looks like a password
}

// names of the groups, in the order of the help.
const (
	groupNode    = "node"
	groupLogs    = "logs"
	groupCluster = "cluster"
	groupCaches  = "caches"
	groupLegions = "legions"
	groupDaemons = "daemons"
	groupGateway = "gateway"
	groupWebDAV  = "webdav"
	groupRules   = "rules"
	groupStats   = "stats"
	groupAlarms  = "alarms"

	groupLanguage = "language"
)

// buildOptionTable is every option there is. --help, docs/options.md, and what an ini may say are this one list.
func buildOptionTable(ld *loader) []option {
	p := ld.parsers
	rows := slices.Concat(
		p.process.options(), p.cluster.options(), p.caches.options(), p.legions.options(), p.daemons.options(),
		p.cron.options(), p.touch.options(), p.hooks.options(), p.logs.options(), p.gateway.options(),
		p.webdav.options(), p.rules.options(), p.stats.options(), p.alarms.options(), ld.directives(),
	)
	slices.SortStableFunc(rows, func(a, b option) int { return groupRank(a.group) - groupRank(b.group) })
	return rows
}

// Groups are the names of the groups of options, as Help takes them.
func Groups() []string {
	return []string{groupNode, groupLogs, groupCluster, groupCaches, groupLegions, groupDaemons, groupGateway, groupWebDAV, groupRules, groupAlarms, groupStats, groupLanguage}
}

func groupRank(group string) int { return slices.Index(Groups(), group) }
