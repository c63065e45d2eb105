package config

import "slices"

// kind says what it means that an option is given more than once.
type kind int

const (
	one    kind = iota // the last one counts
	yesNo              // yes or no, the last one counts
	mark               // it stands alone, without a value
	list               // all count, in their order
	places             // as list, but those on the command line replace those of the file: where a node is
)

func (k kind) single() bool { return k == one || k == yesNo }

func (k kind) String() string {
	return [...]string{"last counts", "yes or no", "stands alone", "repeatable", "repeatable; the command line replaces the file"}[k]
}

// option is one row of the table.
type option struct {
	name     string
	aliases  []string // other names of it
	help     string   // "ARGUMENT: what it does", or "what it does" for a flag
	group    string
	value    string // default, as it is shown
	kind     kind
	slot     string                    // options that say the same thing share one; empty: the name
	first    bool                      // set before the others, which name what it defines
	set      func(entry) error         // when all is read
	now      func(*source, entry)      // while it is being read, instead: groupLanguage
	block    bool                      // the lines behind it go through it
	idle     bool                      // accepted, and nothing to do
	template bool                      // a %(name) in it that nothing defines is meant for later
	mask     func(value string) string // hides what is secret in a value; nil: what looks like a password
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

// table is every option there is. --help, docs/options.md, and what an ini may say are this one list.
func table(r *reader) []option {
	c := r.config
	rows := []option{
		{name: "node", help: "NAME: name of this node", group: groupNode, value: "host name", set: word(&c.Node)},
		{name: "data", help: "DIR: where everything is kept that must outlive a restart", group: groupNode, value: "./cohort-data/NODE if it is there, else $COHORT_DATA", set: text(&c.Data)},
		{name: "strict", help: "no: mistakes in names of options are only warned of; yes: they stop the node in [uwsgi] too", group: groupNode, kind: yesNo, first: true, set: r.setStrict},
		{name: "plugin", aliases: []string{"plugins", "need-plugin", "need-plugins"}, help: "NAME,...: accepted; all that cohort can do is built in", group: groupNode, kind: list, idle: true, set: setPlugins},
		{name: "master", help: "accepted; a node is always its own master", group: groupNode, kind: yesNo, idle: true, set: ignore},
		{name: "die-on-term", help: "accepted; SIGTERM always stops a node", group: groupNode, kind: yesNo, idle: true, set: ignore},

		{name: "cluster", help: "IP:PORT: the one port of all traffic between nodes, TCP and UDP; a cluster of one without it", group: groupCluster, set: address(&c.Cluster.Bind, true)},
		{name: "cluster-advertise", help: "IP:PORT: address the other nodes reach this one at", group: groupCluster, value: "that of cluster", set: address(&c.Cluster.Advertise, false)},
		{name: "cluster-join", help: "HOST:PORT,...: where to look for other nodes; the same line may stand on every node", group: groupCluster, kind: places, set: r.setJoin},
		{name: "cluster-expect", help: "N: how many nodes there are: a new cluster begins once so many have found each other, and a legion wants the votes of most of them", group: groupCluster, set: count(&c.Cluster.Expect, 1, 1000)},
		{name: "cluster-secret", help: "TEXT: what all nodes know and no stranger does, 32 characters or more; needed off loopback. `cohort secret` makes one", group: groupCluster, slot: "secret", mask: maskAll, set: secret(&c.Cluster.Secret)},
		{name: "cluster-secret-file", help: "FILE: the same, read from a file that only its owner may read", group: groupCluster, slot: "secret", set: r.setSecretFile},
		{name: "cluster-old-secret", help: "TEXT: a second secret that is accepted, while the nodes get a new one (docs/running.md)", group: groupCluster, mask: maskAll, set: secret(&c.Cluster.OldSecret)},
		{name: "cluster-name", help: "NAME: name of the cluster, part of its keys", group: groupCluster, value: "cohort", set: word(&c.Cluster.Name)},
		{name: "cluster-role", help: "voter|client: a client never votes and keeps no log", group: groupCluster, value: "voter", set: choice(&c.Cluster.Client, "voter", "client")},
		{name: "cluster-reap", help: "TIME: how long a node that is lost keeps its vote; `cohort forget` ends that at once", group: groupCluster, value: "24h", set: positive(&c.Raft.Reap)},
		{name: "control-timeout", help: "TIME: heartbeat, election and lease of the group that agrees on lords", group: groupCluster, value: "500ms", set: positive(&c.Raft.ControlTimeout)},
		{name: "cache-timeout", help: "TIME: the same for the group that agrees on caches", group: groupCluster, value: "1s", set: positive(&c.Raft.CacheTimeout)},
		{name: "raft-log", help: "bolt|wal: what the logs are kept in", group: groupCluster, value: "bolt", set: choice(&c.Raft.WAL, "bolt", "wal")},

		{name: "cache2", help: "name=NAME,items=N[,blocksize=64K][,keysize=2048][,scope=cluster|node][,unavailable=closed|open]: a cache; the first one is the default", group: groupCaches, kind: list, first: true, set: r.setCache},
		{name: "cache-sync", help: "HOST:PORT[,NAME]: take over the cache of that name from a uWSGI that still runs, once; without NAME the first one there goes into the first one here", group: groupCaches, kind: list, set: r.setCacheSync},

		{name: "legion", help: "NAME VALOR CIPHER:SECRET: be a member of a legion; the member of the highest valor is its lord, valor 0 only votes", group: groupLegions, kind: list, first: true, mask: maskCipher, set: r.setLegion},
		{name: "legion-mcast", help: "NAME IP:PORT VALOR CIPHER:SECRET [IV]: as legion; the address is for uWSGI's datagrams", group: groupLegions, kind: list, first: true, mask: maskCipher, set: r.setLegionMcast},
		{name: "legion-node", help: "NAME IP:PORT: a uWSGI node that announcements are sent to", group: groupLegions, kind: list, set: r.setLegionNode},
		{name: "legion-old-secret", help: "NAME SECRET: a second secret that is accepted, while the nodes get a new one (docs/running.md)", group: groupLegions, kind: list, mask: maskRest, set: r.setLegionOldSecret},
		{name: "legion-quorum", help: "NAME VOTES: votes a legion needs before it names a lord; fewer where a legion lives on some nodes only", group: groupLegions, value: "majority of cluster-expect", kind: list, set: r.setQuorum},
		{name: "legion-scroll", help: "NAME TEXT: a text that this node shows to the others", group: groupLegions, kind: list, set: r.setScroll},
		{name: "legion-lord", help: "NAME cmd:COMMAND: runs when this node becomes lord", group: groupLegions, kind: list, set: r.hook(hookLord)},
		{name: "legion-unlord", help: "NAME cmd:COMMAND: runs when this node is lord no more, and undoes what legion-lord did on this machine; after a crash at the next start, when another node may be lord", group: groupLegions, kind: list, set: r.hook(hookUnlord)},
		{name: "legion-setup", help: "NAME cmd:COMMAND: runs at the start of the node. Nothing that it starts outlives it, as with the hooks below: attach-daemon is for that", group: groupLegions, kind: list, set: r.hook(hookSetup)},
		{name: "legion-death", help: "NAME cmd:COMMAND: runs at the end of the node", group: groupLegions, kind: list, set: r.hook(hookDeath)},
		{name: "legion-join", help: "NAME cmd:COMMAND: runs when the legion first has its quorum", group: groupLegions, kind: list, set: r.hook(hookJoin)},
		{name: "legion-node-joined", help: "NAME cmd:COMMAND: runs when a member came", group: groupLegions, kind: list, set: r.hook(hookNodeJoined)},
		{name: "legion-node-left", help: "NAME cmd:COMMAND: runs when a member went", group: groupLegions, kind: list, set: r.hook(hookNodeLeft)},
		{name: "legion-hook-timeout", help: "[NAME] TIME: most time each hook may take", group: groupLegions, value: "30s", kind: list, set: r.legionTime(hookTimeout, false)},
		{name: "legion-death-on-lord-error", help: "[NAME] TIME: how long a node stands back whose legion-lord failed", group: groupLegions, value: "3s", kind: list, set: r.legionTime(lordError, true)},
		{name: "legion-preempt-delay", help: "[NAME] TIME: how long a stronger member must be well before it takes over", group: groupLegions, value: "10s", kind: list, set: r.legionTime(preemptDelay, true)},
		{name: "legion-preempt", help: "[NAME] yes|no: no: a lord stays lord as long as it is well", group: groupLegions, value: "yes", kind: list, set: r.setPreempt},
		{name: "legion-announce", help: "[NAME] TIME: how often a member says that it is there", group: groupLegions, value: "1s", kind: list, set: r.legionTime(announce, false)},
		{name: "legion-timing", help: "NAME lease=5s,renew=500ms,retry=100ms,soft=1.5s,kill=1s,stall=700ms,reap=200ms,grace=500ms,stop-grace=10s,offer=500ms,rho=0.01: times of the lease, each may be left out", group: groupLegions, kind: list, set: r.setTiming},

		{name: "attach-daemon", help: "COMMAND: a program that is kept running on every node", group: groupDaemons, kind: list, set: r.setDaemon},
		{name: "legion-attach-daemon", help: "NAME COMMAND: a program that runs only where the legion's lord is", group: groupDaemons, kind: list, set: r.legionDaemon(false)},
		{name: "smart-attach-daemon", help: "PIDFILE[,TRIES] COMMAND: the same for a program that goes to the background and writes PIDFILE", group: groupDaemons, kind: list, set: r.setSmartDaemon},
		{name: "legion-smart-attach-daemon", help: "NAME PIDFILE[,TRIES] COMMAND: the same, only where the legion's lord is", group: groupDaemons, kind: list, set: r.legionDaemon(true)},
		{name: "app", help: "name=NAME,cmd=COMMAND[,proto=http|uwsgi|fastcgi|scgi][,mount=/PREFIX][,ready=/PATH][,instances=N][,touch=FILE]: an application: a program that is kept running, and gets the requests below PREFIX. It listens on the unix socket that is %(sock) in COMMAND, and COHORT_SOCKET in its environment. With ready it gets none before it answers PATH well. instances: that many processes; they are exchanged one after the other when FILE is touched, and when this line has changed", group: groupDaemons, kind: list, template: true, set: r.setApp},
		{name: "mule", help: "name=NAME,cmd=COMMAND[,instances=N][,queue=100]: a program that is kept running and gets the messages of the action mule:NAME, each of which goes to one of its processes: whoever connects to the unix socket that is %(sock) in COMMAND, and COHORT_SOCKET in its environment, reads one message. queue: so many may wait", group: groupDaemons, kind: list, template: true, set: r.setMule},
		{name: "touch-mules-reload", help: "FILE: when it is touched new processes take the place of those of all mules, one after the other", group: groupDaemons, kind: list, set: add(&r.muleTouch)},
		{name: "daemons-stop-grace", help: "TIME: from SIGTERM to SIGKILL of every daemon, and of commands that run once; a daemon of a legion has at most the stop-grace of legion-timing", group: groupDaemons, value: "3s", set: positive(&r.stopGrace)},
		{name: pidNamespace, help: "auto|off|on: have the kernel kill daemons together with their guardian, those in the background too; needs CAP_SYS_ADMIN. Inside they have other pids: a pidfile that a daemon writes is of no use outside. auto: only daemons of legions, but for smart ones and those that share a legion with one. on: all daemons, and no start where it is not possible. Hooks are outside", group: groupDaemons, value: "auto", set: r.setIsolation},
	}
	rows = append(rows, keyedTable(r)...)
	rows = append(rows, cronTable(r)...)
	rows = append(rows, touchTable(r)...)
	rows = append(rows, phaseTable(r)...)
	rows = append(rows, processTable(r)...)
	rows = append(rows, logTable(r)...)
	rows = append(rows, gatewayTable(r)...)
	rows = append(rows, webdavTable(r)...)
	rows = append(rows, ruleTable(r)...)
	rows = append(rows, statsTable(r)...)
	rows = append(rows, alarmTable(r)...)
	rows = append(rows, languageTable(r)...)
	slices.SortStableFunc(rows, func(a, b option) int { return groupRank(a.group) - groupRank(b.group) })
	return rows
}

// Groups are the names of the groups of options, as Help takes them.
func Groups() []string {
	return []string{groupNode, groupLogs, groupCluster, groupCaches, groupLegions, groupDaemons, groupGateway, groupWebDAV, groupRules, groupAlarms, groupStats, groupLanguage}
}

func groupRank(group string) int { return slices.Index(Groups(), group) }
