package config

import (
	"maps"
	"slices"
	"strings"
	"sync"
)

// uwsgiClass says what becomes of an option of uWSGI that is not in the table.
type uwsgiClass int

const (
	classUnknown     uwsgiClass = iota
	classNoOp                   // nothing to do and nothing lost
	classIgnored                // no effect: one notice that says why
	classUnsupported            // cannot be: a mistake that says what to do instead
)

// uwsgiOption is what is known of an option of uWSGI that is not in the table.
type uwsgiOption struct {
	class  uwsgiClass
	reason string // reads on from "option NAME has no effect:" or "option NAME"
}

// uwsgiGroup are options of which the same is to be said.
type uwsgiGroup struct {
	title string
	names string
	uwsgiOption
}

// uwsgiGroups hold the options of uWSGI 2.0.21 and its plugins, and what its documentation names beside. An option
// that gets built moves from here to the table.
var uwsgiGroups = []uwsgiGroup{
	{"nothing to do", noOpNames, uwsgiOption{classNoOp, "plugins are built in, files are sent by the kernel, and HTTP is spoken in full"}},
	{"sockets", socketNames, uwsgiOption{classNoOp, "clients wait in the longest queue that the kernel allows (net.core.somaxconn), connections are kept alive and send without delay, and long bodies take no memory"}},
	{"ways of logs", logNames, uwsgiOption{classNoOp, "each line has its time, nobody who logs waits for who reads, and files belong to uid"}},
	{"patience with clients", sendTimeoutNames, uwsgiOption{classIgnored, "socket-timeout bounds each wait for a client, both ways"}},
	{"encryption", sslNames, uwsgiOption{classIgnored, "https speaks TLS 1.2 and later with what is safe, whatever is asked for beside"}},
	{"workers", workersNames, uwsgiOption{classIgnored, "cohort answers each request in a goroutine of one process, so there are no workers to set up"}},
	{"datagrams of legions", legionUDPNames, uwsgiOption{classIgnored, "it is for uWSGI's datagrams; legion-announce and legion-timing are for ours"}},
	{"asked of the program", subcommandNames, uwsgiOption{classIgnored, "it is asked of the program itself: cohort --help lists its verbs"}},
	{"background", daemonizeNames, uwsgiOption{classIgnored, "a node stays in the foreground, for systemd or whatever else starts it"}},
	{"answers for another server", "cgi-mode", uwsgiOption{classIgnored, "it would leave the status line out of answers, which no client of HTTP understands"}},
	{"replication of caches", replicationNames, uwsgiOption{classIgnored, reasonReplicated}},
	{"expiry of items", expiryNames, uwsgiOption{classIgnored, reasonExpiry}},
	{"interpreters", interpreterNames, uwsgiOption{classUnsupported, "needs an embedded interpreter, which cohort does not have. Run the app as a daemon and pass requests on to it: attach-daemon = COMMAND, http-to = ADDRESS"}},
	{"mules by number", "farm mules", uwsgiOption{classUnsupported, "is for code inside of uWSGI. A program gets messages with mule = name=NAME,cmd=COMMAND, and with instances=N it is a farm: N processes with one queue"}},
	{"URLs by the clock", curlCronNames, uwsgiOption{classUnsupported, "asks for a URL with libcurl, which cohort does not have. Run the program: cron = MINUTE HOUR DAY MONTH WEEKDAY curl -fsS URL"}},
	{"PHP", phpNames, uwsgiOption{classUnsupported, "needs an embedded PHP, which cohort does not have. Run php-fpm and pass requests on to it: http-to = fcgi:ADDRESS"}},
	{"the first cache", oldCacheNames, uwsgiOption{classUnsupported, "is of uWSGI's first cache. Write cache2 = name=default,items=N,blocksize=SIZE"}},
	{"options from elsewhere", configSourceNames, uwsgiOption{classUnsupported, "reads options from what is no file of them. include reads ini, YAML, JSON and XML"}},
	{"name servers", resolveNames, uwsgiOption{classUnsupported, "asks a name server while options are read. Write the name itself: addresses may have names"}},
	{"emperors", emperorNames, uwsgiOption{classUnsupported, "starts further instances, which cohort does not. Run a node for each ini, such as a systemd unit for each"}},
	{"jails", jailNames, uwsgiOption{classUnsupported, "builds a jail, which cohort does not. Run the node in a container or in a systemd unit that gives it one"}},
	{"C code", nativeNames, uwsgiOption{classUnsupported, "reaches into uWSGI's own process, which is not there. Run a program of its own: attach-daemon = COMMAND"}},
	{"text put into files", injectNames, uwsgiOption{classUnsupported, "would put text into a file while it is read, which cohort does not: include reads a file in its place"}},
	{"connections as they are", rawRouterNames, uwsgiOption{classUnsupported, "passes connections on without reading them, which cohort does not. HAProxy does, or the stream module of nginx"}},
	{"terminals and tunnels", terminalNames, uwsgiOption{classUnsupported, "opens a terminal or a tunnel, which cohort does not. ssh and WireGuard do"}},
	{"file systems of others", networkStorageNames, uwsgiOption{classUnsupported, "serves files of a store that cohort does not speak to. Mount it, and serve it with static-map"}},
	{"other protocols", protocolNames, uwsgiOption{classUnsupported, "listens for a protocol that cohort does not speak. There are http-socket, https, socket, scgi-socket and fastcgi-socket"}},
	{"introductions by stud", "http-stud-prefix", uwsgiOption{classUnsupported, "is for stud, which nobody keeps up. Have the server in front speak the PROXY protocol: enable-proxy-protocol"}},
	{"servers by the host", hostRoutingNames, uwsgiOption{classUnsupported, "chooses a server by the host. Rules do that: route-host = ^NAME$ uwsgi:ADDRESS"}},
	{"announcements handed on", "fastrouter-resubscribe fastrouter-resubscribe-bind http-resubscribe", uwsgiOption{classUnsupported, "hands announcements on, which cohort does not. Applications can announce themselves to several routers: subscribe-to may stand more than once"}},
	{"announcements by unix sockets", "subscriptions-credentials-check subscriptions-sign-skip-uid subscriptions-use-credentials", uwsgiOption{classUnsupported, "is for announcements by a unix socket. Here they come by UDP, and subscriptions-sign-check says who may"}},
	{"announcements", subscriptionNames, uwsgiOption{classIgnored, "servers take turns by their weights, for the host as clients name it, and a reload leaves all announced"}},
	{"modifiers of announcements", "subscribe-with-modifier1", uwsgiOption{classUnsupported, "chooses for all. Say it of each: subscribe-to = HOST:PORT:NAME,MODIFIER1"}},
	{"code inside of uWSGI", uwsgiAPINames, uwsgiOption{classUnsupported, "is for code inside of uWSGI. Give it to the uWSGI that runs the app, which may be a daemon: attach-daemon = uwsgi --ini FILE"}},
	{"logins by PAM", "pam pam-user", uwsgiOption{classUnsupported, "asks PAM for logins, which cohort does not. The rules basicauth, ldapauth, radius and spnego ask others"}},
	{"places of clients", "geoip-city geoip-country geoip-use-disk", uwsgiOption{classUnsupported, "reads databases in a format that is no longer made. A server in front can say it in a header"}},
	{"includes", "ssi", uwsgiOption{classUnsupported, "has HTML filled in by the server, which cohort does not. The rule template: puts variables into a text"}},
	{"other kinds of logs", loggerNames, uwsgiOption{classUnsupported, "logs to what cohort does not speak to. logger = socket:HOST:PORT and syslog: take lines, with log-encoder as JSON"}},
	{"other ways to write alarms", "airbrake-arg alarm-curl", uwsgiOption{classUnsupported, "is not how alarms are written: alarm = NAME KIND:ARGS"}},
	{"other ways to write shares", "carddav-mount", uwsgiOption{classUnsupported, "is not how shares are written: webdav-mount = /PREFIX=DIRECTORY, which has address books, too"}},
	{"files that are written", "file-write", uwsgiOption{classUnsupported, "writes a file at the start. So does hook-asap = write:FILE TEXT"}},
	{"details of proxies", proxyNames, uwsgiOption{classIgnored, "a server that does not answer rests for a moment, each failure is in the log, and bodies pass without being kept"}},
	{"compression by the application", "http-auto-gzip", uwsgiOption{classIgnored, "a rule compresses answers: response-route-run = gzip:"}},
	{"users of proxies", ownerNames, uwsgiOption{classIgnored, "uid and gid are those of the whole node"}},
	{"other ways to numbers", metricNames, uwsgiOption{classIgnored, "stats, stats-http and /metrics have all numbers of the node"}},
	{"limits of the process", limitNames, uwsgiOption{classIgnored, "it is for who starts the node: a systemd unit has LimitNOFILE, LimitNPROC, LimitAS, MemoryMax, Nice and AmbientCapabilities, and a shell has ulimit"}},
	{"workers that are killed", harakiriNames, uwsgiOption{classIgnored, "harakiri ends the one request that takes too long, and logs it"}},
	{"lines of requests", requestLogNames, uwsgiOption{classIgnored, "log-format says what is told of a request, such as %(micros), and all have a line"}},
	{"logs that exist", "log-truncate rsyslog-packet-size rsyslog-split-messages", uwsgiOption{classIgnored, "a log goes on where it was, and long lines stay whole"}},
	{"details of mules", "mule-harakiri mule-msg-size mule-reload-mercy", uwsgiOption{classIgnored, "a mule is a program of its own, which daemons-stop-grace ends"}},
	{"bodies and websockets", streamNames, uwsgiOption{classIgnored, "it passes as it comes, without being kept; limit-post bounds bodies, and buffer-size heads"}},
	{"which options may stand where", "blacklist end-blacklist end-whitelist", uwsgiOption{classIgnored, "each option may stand anywhere"}},
	{"file systems that are gone", mountCheckNames, uwsgiOption{classIgnored, "what is gone costs the requests that need it, and not the node"}},
	{"another ini when this one fails", "exit-on-reload fallback-config", uwsgiOption{classIgnored, "a node whose ini has a mistake says so and does not start, and a reload of such an ini changes nothing"}},
	{"details of shares", "webdav-principal-collection-set webdav-use-xattr", uwsgiOption{classIgnored, "webdav-principal-base says where people have their books, and webdav-props where properties are kept"}},
	{"what daemons read", "binsh daemons-honour-stdin", uwsgiOption{classIgnored, "daemons and commands read from /dev/null, and are run by /bin/sh"}},
}

// description says of all options of a group what fate says of one.
func (g uwsgiGroup) description() string {
	switch g.class {
	case classNoOp:
		return "Accepted: " + g.reason
	case classIgnored:
		return "Accepted with a notice, and without effect: " + g.reason
	}
	return "A mistake: such an option " + g.reason
}

var uwsgiOptions = sync.OnceValue(func() map[string]uwsgiOption {
	options := make(map[string]uwsgiOption, 1500)
	for _, g := range uwsgiGroups {
		for name := range strings.FieldsSeq(g.names) {
			options[name] = g.uwsgiOption
		}
	}
	return options
})

func lookupUWSGIOption(name string) uwsgiOption { return uwsgiOptions()[name] }

// uwsgiOptionNames are sorted, so that the nearest of them is always the same one.
var uwsgiOptionNames = sync.OnceValue(func() []string { return slices.Sorted(maps.Keys(uwsgiOptions())) })

// noOpNames have nothing to switch here: plugins are built in, files are always sent by the kernel and looked up in
// memory, connections are kept and bodies framed as HTTP/1.1 has it.
const noOpNames = `
autoload cgi-buffer-size cgi-close-stdin-on-eof cgi-path-info http-auto-chunked http-chunked-input http-keepalive http-manage-expect http-raw-body
http-websockets notify offload-thread offload-threads plugin-dir plugins-dir skip-zero static-cache-paths static-cache-paths-name`

// socketNames are settings of sockets that all have here.
const socketNames = `
listen post-buffering post-buffering-bufsize shutdown-sockets so-keepalive socket-rcvbuf socket-sndbuf tcp-fast-open tcp-fast-open-client tcp-fastopen
tcp-fastopen-client tcp-nodelay`

// logNames are about how lines get into logs.
const logNames = `
log-date log-format-strftime log-master log-master-bufsize log-master-req-stream log-master-stream logdate logfile-chown logformat-strftime
threaded-logger`

// sendTimeoutNames are deadlines of sockets.
const sendTimeoutNames = `
so-send-timeout so-write-timeout socket-send-timeout socket-write-timeout`

// sslNames are about OpenSSL.
const sslNames = `
https-session-context ssl-enable-sslv3 ssl-enable-tlsv1 ssl-enable3 ssl-option ssl-tmp-dir ssl-verbose ssl-verify-depth`

// workersNames are about processes, threads and coroutines.
const workersNames = `
async asyncio auto-procname brutal-reload-on-fd catch-exceptions cgi-async-max-attempts cgi-do-not-kill-on-error cgi-optimize cgi-optimized cheap
cheaper cheaper-algo cheaper-algo-list cheaper-algos-list cheaper-busyness-backlog-alert cheaper-busyness-backlog-multiplier
cheaper-busyness-backlog-nonzero cheaper-busyness-backlog-step cheaper-busyness-max cheaper-busyness-min cheaper-busyness-multiplier
cheaper-busyness-penalty cheaper-busyness-verbose cheaper-initial cheaper-list cheaper-overload cheaper-rss-limit-hard cheaper-rss-limit-soft
cheaper-step check-interval clock close-on-exec close-on-exec2 coroae cpu-affinity die-on-idle disable-sendfile disable-write-exception
drop-after-apps drop-after-init enable-threads eventlet evil-reload-on-as evil-reload-on-rss fastrouter-cheap fastrouter-events fastrouter-processes
fastrouter-workers fd-safe fiber flock flock-wait flock-wait2 flock2 force-gateway forkbomb-delay ftok gevent gevent-early-monkey-patch
gevent-monkey-patch gevent-wait-for-hub greenlet honour-stdin http-cheap http-events http-processes http-workers idle ignore-sigpipe
ignore-write-errors lazy lazy-apps lock-engine locks loop loop-list loops-list map-socket master-as-root max-apps max-concurrency max-requests
max-worker-lifetime max-worker-lifetime-delta mem-collector-freq memory-report min-worker-lifetime mode need-app never-swap no-defer-accept
no-fd-passing no-initgroups no-orphans no-server no-threads-wait notify-socket pcre-jit persistent-ipcsem processes procname procname-append
procname-master procname-prefix procname-prefix-spaced propagate-touch rawrouter-cheap rawrouter-events rawrouter-processes rawrouter-workers rbtimer
reaper reload-on-as reload-on-exception reload-on-exception-repr reload-on-exception-type reload-on-exception-value reload-on-fd reload-on-rss safe-fd
shared-socket single-interpreter skip-atexit-teardown sslrouter-cheap sslrouter-events sslrouter-processes sslrouter-workers stackless
thread-stack-size thread-stacksize threads threads-stack-size threads-stacksize thunder-lock tornado ugreen ugreen-stacksize undeferred-shared-socket
use-abort vhost vhost-host worker-exec worker-exec2 worker-reload-mercy workers write-errors-exception-only write-errors-tolerance`

// legionUDPNames are about the packets of uWSGI's legions.
const legionUDPNames = `
legion-freq legion-scroll-list-max-size legion-scroll-max-size legion-skew-tolerance legion-tolerance multicast multicast-loop multicast-ttl`

// interpreterNames are about applications inside the server.
const interpreterNames = `
asgi callable clojure-load early-perl early-perl-exec early-psgi eval file gccgo-load gemset go-load go-load-arg home import ini-paste
ini-paste-logged jvm-class jvm-classpath jvm-main-class jvm-opt jwsgi lua lua-cache lua-gc-freq lua-gc-full lua-load lua-shell lua-shell-oneshot
luashell module mono-app mono-config mono-exec mono-exec-as-root mono-gc-freq mono-index mono-key mono-version no-site optimize paste paste-logger
pecan perl-arg perl-args perl-auto-reload perl-auto-reload-ignore perl-exec perl-exec-post-fork perl-local-lib perl-no-die-catch perl-no-plack
perl-version plshell plshell-oneshot post-pymodule-alias pp psgi psgi-enable-psgix-io pump py py-auto-reload py-auto-reload-ignore py-autoreload
py-call-osafterfork py-call-uwsgi-fork-hooks py-executable py-import py-program-name py-programname py-sharedarea py-sys-executable py-tracebacker
pyargv pyhome pyimport pymodule-alias pypy-eval pypy-eval-post-fork pypy-exec pypy-exec-post-fork pypy-home pypy-ini-paste pypy-lib pypy-paste pypy-pp
pypy-python-path pypy-pythonpath pypy-setup pypy-wsgi pypy-wsgi-file pyrun pyshell pyshell-oneshot python python-auto-reload python-autoreload
python-import python-path python-raw python-version python-worker-override python2 pythonpath rack rack-gemset rails rails3 rb-gc-freq rb-lib
rb-require rb-shared-require rb-threads rbrequire rbshell rbshell-oneshot rbthreads reload-os-env ring ring-adapter ring-app ring-load ruby
ruby-gc-freq ruby-require ruby-shared-require ruby-threads rvm rvm-path servlet shared-import shared-py-import shared-pyimport shared-python-import
shared-rb-require shared-ruby-require spooler-import spooler-py-import spooler-pyimport spooler-python-import start_response-nodelay test v8-jsgi
v8-load v8-preemptive v8-protect-stack venv virtualenv web3 wsgi wsgi-accept-buffer wsgi-accept-buffers wsgi-disable-file-wrapper wsgi-env-behavior
wsgi-env-behaviour wsgi-file wsgi-lite wsgi-strict`

// emperorNames are about servers that start servers.
const emperorNames = `
broodlord call-as-emperor call-as-emperor1 call-as-emperor2 call-as-emperor4 call-as-vassal call-as-vassal1 call-as-vassal3 early-emperor emperor
emperor-amqp emperor-broodlord emperor-cap emperor-curse-tolerance emperor-extra-ext emperor-extra-extension emperor-freq emperor-graceful-shutdown
emperor-magic-exec emperor-max-throttle emperor-no-blacklist emperor-nofollow emperor-on-demand-dir emperor-on-demand-directory emperor-on-demand-exec
emperor-on-demand-ext emperor-on-demand-extension emperor-pidfile emperor-procname emperor-proxy-socket emperor-required-heartbeat emperor-stats
emperor-stats-server emperor-throttle emperor-tyrant emperor-tyrant-nofollow emperor-use-clone emperor-wrapper emperor-wrapper-fallback
emperor-wrapper-override exec-as-emperor exec-as-vassal fastrouter-zerg forkptyrouter-zerg heartbeat hook-as-emperor hook-as-vassal hook-emperor-lost
hook-emperor-reload hook-emperor-start hook-emperor-stop http-zerg imperial-monitor-list imperial-monitors-list rawrouter-zerg sslrouter-zerg
start-unsubscribed vassal-cap vassal-set vassal-sos vassal-sos-backlog vassals-cap vassals-include vassals-include-before vassals-inherit
vassals-inherit-before vassals-set vassals-start-hook vassals-stop-hook zerg zerg-fallback zerg-pool zerg-server zergpool`

// jailNames are about namespaces, mounts and control groups.
const jailNames = `
call-in-jail call-post-jail call-pre-jail chroot cgroup cgroup-dir-mode cgroup-opt exec-in-jail exec-post-jail exec-pre-jail hook-in-jail hook-post-jail
hook-pre-jail jailed mount-as-emperor mount-as-root mount-as-vassal mount-asap mount-in-jail mount-post-jail mount-pre-jail namespace
namespace-keep-mount namespace-net ns ns-net pivot-root pivot_root privileged-binary-patch privileged-binary-patch-arg re-fork re-fork-as-root
re-fork-post-jail refork refork-as-root refork-post-jail setns setns-preopen setns-skip setns-socket setns-socket-skip umount-as-emperor
umount-as-root umount-as-vassal umount-asap umount-in-jail umount-post-jail umount-pre-jail unprivileged-binary-patch unprivileged-binary-patch-arg
unshare unshare2 worker-mount`

// nativeNames are about C code and the memory of the server.
const nativeNames = `
after-request-call binary-append-data binary-path build-plugin call-as-root call-as-user call-as-user-atexit call-asap call-post-app call-pre-app
cflags cgi-loadlib dlopen dot-h erlang erlang-cookie extract ksm print-sym print-symbol profiler rrdtool-lib snapshot snapshots symcall
symcall-post-fork symcall-register-rpc symcall-use-next`

// subcommandNames ask the program for something, and serve nobody.
const subcommandNames = `
alarm-list alarms-list clock-list clocks-list command-mode connect-and-read dump-options exit get help iprint logger-list loggers-list nagios pause
ping ping-timeout plugin-list plugins-list print reload resume show-config signal stop suspend usage version`

// daemonizeNames put the server into the background.
const daemonizeNames = `
daemonize daemonize2`

// oldCacheNames are of the one cache there was before cache2.
const oldCacheNames = `
cache cache-blocksize cache-store cache-store-sync`

// replicationNames send changes of caches around.
const replicationNames = `
cache-udp-node cache-udp-server`

// expiryNames are about when items go.
const expiryNames = `
cache-expire-freq cache-no-expire cache-report-freed-items cache-use-last-modified`

// configSourceNames read options from elsewhere.
const configSourceNames = `
config config-py ldap ldap-schema ldap-schema-ldif mongo sqlite sqlite3`

// resolveNames ask name servers.
const resolveNames = `
resolve`

// curlCronNames are jobs without a command.
const curlCronNames = `
cron-curl cron-curl-legion curl-cron curl-cron-legion legion-cron-curl legion-curl-cron`

// phpNames are about PHP, which has a server of its own.
const phpNames = `
php-allowed-docroot php-allowed-ext php-allowed-script php-app php-app-bypass php-app-qs php-docroot php-dump-config php-exec-after php-exec-before
php-fallback php-fallback-qs php-fallback2 php-index php-ini php-ini-append php-sapi-name php-server-software php-set php-var php-vars`

// injectNames change the text of files.
const injectNames = `
inject-after inject-before`

// rawRouterNames pass connections on without reading them.
const rawRouterNames = `
rawrouter rawrouter-buffer-size rawrouter-fallback rawrouter-gracetime rawrouter-harakiri rawrouter-max-retries rawrouter-quiet rawrouter-ss
rawrouter-stats rawrouter-stats-server rawrouter-subscription-server rawrouter-subscription-slot rawrouter-timeout rawrouter-to rawrouter-use-base
rawrouter-use-cache rawrouter-use-code-string rawrouter-use-pattern rawrouter-use-socket rawrouter-xclient sslrouter sslrouter-buffer-size
sslrouter-fallback sslrouter-gracetime sslrouter-harakiri sslrouter-max-retries sslrouter-quiet sslrouter-session-context sslrouter-sni sslrouter-ss
sslrouter-stats sslrouter-stats-server sslrouter-subscription-server sslrouter-timeout sslrouter-to sslrouter-use-base sslrouter-use-cache
sslrouter-use-code-string sslrouter-use-pattern sslrouter-use-socket sslrouter2`

// terminalNames open terminals and tunnels.
const terminalNames = `
forkpty-router forkpty-router-cmd forkpty-router-command forkpty-urouter forkptyrouter forkptyrouter-cheap forkptyrouter-cmd forkptyrouter-cols
forkptyrouter-command forkptyrouter-events forkptyrouter-fallback forkptyrouter-harakiri forkptyrouter-processes forkptyrouter-rows forkptyrouter-ss
forkptyrouter-stats forkptyrouter-stats-server forkptyrouter-timeout forkptyrouter-workers forkptyurouter pty-connect pty-exec pty-input pty-log
pty-no-isig pty-socket pty-uconnect tuntap-device tuntap-device-rule tuntap-router tuntap-router-firewall-in tuntap-router-firewall-out
tuntap-router-route tuntap-router-stats tuntap-use-credentials`

// networkStorageNames serve files of a store in the network.
const networkStorageNames = `
glusterfs-mount glusterfs-timeout gridfs-debug gridfs-mount rados-mount rados-timeout`

// protocolNames listen for what no server in front speaks.
const protocolNames = `
fastcgi-nph-socket puwsgi-socket raw-modifier1 raw-modifier2 raw-socket scgi-nph-socket ssl-socket suwsgi-socket udp`

// hostRoutingNames choose a server by the name of the host.
const hostRoutingNames = `
fastrouter-use-base fastrouter-use-cache fastrouter-use-code-string fastrouter-use-pattern fastrouter-use-socket http-use-base http-use-cache
http-use-code-string http-use-pattern http-use-socket`

// subscriptionNames are about who is announced.
const subscriptionNames = `
auto-weight fastrouter-fallback-on-no-key fastrouter-subscription-slot subscription-algo subscription-dotsplit subscription-notify-socket
unsubscribe-on-graceful-reload`

// uwsgiAPINames call code inside of uWSGI, or keep something for it.
const uwsgiAPINames = `
after-request-hook exception-handler fs-signal hook-as-mule queue queue-blocksize queue-store queue-store-sync rpc-max sharedarea signal-bufsize
signal-rbtimer signal-timer signals-bufsize spooler spooler-chdir spooler-external spooler-freq spooler-frequency spooler-harakiri spooler-max-tasks
spooler-ordered spooler-processes spooler-quiet timer touch-signal touch-spoolers-reload`

// loggerNames log to what few have.
const loggerNames = `
gelf graylog2 log-zeromq logcrypto`

// proxyNames are about servers behind.
const proxyNames = `
fastrouter-gracetime fastrouter-post-buffering fastrouter-post-buffering-dir fastrouter-quiet http-gracetime http-manage-rtsp http-manage-source
http-quiet`

// ownerNames give a part of uWSGI another user.
const ownerNames = `
fastrouter-gid fastrouter-uid http-gid http-uid`

// metricNames tell numbers.
const metricNames = `
fastrouter-ss fastrouter-stats fastrouter-stats-server http-ss http-stats http-stats-server metric-dir metric-dir-restore metrics metrics-dir
metrics-dir-restore metrics-no-cores rrdtool rrdtool-freq snmp snmp-community upload-progress`

// limitNames bound what the kernel gives to a process.
const limitNames = `
cap limit-as limit-nproc max-fd memory-limit prio`

// harakiriNames are about workers that are killed.
const harakiriNames = `
harakiri-graceful-signal harakiri-graceful-timeout harakiri-no-arh harakiri-queue-threshold harakiri-verbose no-harakiri-after-req-hook
no-harakiri-arh`

// requestLogNames are about lines of requests.
const requestLogNames = `
log-ioerror log-micros log-sendfile notfound-log`

// streamNames bound parts of what streams.
const streamNames = `
body-read-warning chunked-input-limit chunked-input-timeout response-headers-limit websocket-max-size websocket-ping-freq websocket-pong-tolerance
websockets-max-size websockets-ping-freq`

// mountCheckNames end the server when a file system is gone.
const mountCheckNames = `
check-mount check-mountpoint mount-check mountpoint-check`
