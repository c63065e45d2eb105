package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// pluginNames lists the uWSGI plugins that the plugin option accepts as a no-op, because their features are built in or
// planned.
const pluginNames = `
airbrake alarm_curl alarm_speech alarm_xmpp cache carbon cgi cheaper_backlog2 cheaper_busyness clock_monotonic clock_realtime
corerouter cron curl_cron echo exception_log fastrouter fiber forkptyrouter geoip gevent graylog2 greenlet http ldap
legion_cache_fetch logcrypto logfile logpipe logsocket logzmq msgpack nagios notfound pam ping psgi pty rack rawrouter
rbthreads redislog
router_access router_basicauth router_cache router_expires router_fcgi router_hash router_http router_ldapauth router_memcached
router_metrics router_radius router_redirect router_redis router_rewrite router_spnego router_static router_uwsgi router_xmldir rpc rrdtool
rsyslog signal spooler ssi sslrouter stats_pusher_file stats_pusher_socket stats_pusher_statsd syslog systemd_logger
transformation_chunked transformation_gzip transformation_offload transformation_template transformation_tofile
transformation_toupper tuntap ugreen webdav xattr xslt zabbix zergpool asyncio_python3 gevent_python3
greenlet_python3 tornado_python3`

// interpreterPlugins lists the uWSGI plugins that embed an interpreter or application code. Their names may have a
// version suffix.
const interpreterPlugins = `
asyncio coroae cplusplus erlang gccgo go jvm jwsgi lua mono php pyerl pypy ring ruby servlet
stackless symcall tornado v8`

// setPlugins checks that every named plugin is built in. uWSGI 2.0 only logs a missing plugin; cohort refuses to start,
// because rules and options that need the plugin would not work as written.
func setPlugins(e entry) error {
	names := strings.Fields(pluginNames)
	interpreters := strings.Fields(interpreterPlugins)
	var errs []error
	for _, name := range splitPlugins(e.value) {
		unversioned := strings.TrimRight(name, "0123456789.")
		if name == "" || slices.Contains(names, name) || unversioned == "python" || versionedPluginPattern.MatchString(name) {
			continue
		}
		errs = append(errs, unknownPluginError(name, names, interpreters))
	}
	return errors.Join(errs...)
}

// splitPlugins returns the names in the value of a plugin option.
func splitPlugins(value string) (names []string) {
	for name := range strings.SplitSeq(value, ",") {
		name = strings.TrimSpace(name)
		if _, after, found := strings.Cut(name, ":"); found {
			name = after // uWSGI's MODIFIER:PLUGIN form
		}
		names = append(names, name)
	}
	return names
}

func unknownPluginError(name string, names, interpreters []string) error {
	suggestion, found := suggestName(name, names)
	switch {
	case slices.Contains(interpreters, strings.TrimRight(name, "0123456789.")):
		return fmt.Errorf("%q %s", name, lookupUWSGIOption("lua").reason)
	case found:
		return fmt.Errorf("unknown plugin %q; did you mean %s?", name, suggestion)
	case !syntax.IsName(name), strings.HasSuffix(name, ".so"):
		return errors.New("expected comma-separated plugin names, without a path or file extension")
	}
	return fmt.Errorf("unknown plugin %q; all cohort features are built in, so remove it", name)
}
