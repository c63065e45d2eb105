package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/cgi"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/static"
)

// gatewayParser parses the options for listeners, proxying, static files and CGI.
type gatewayParser struct {
	*parserState
	protocol gateway.Wire // of socket; empty: HTTP
	abstract bool         // abstract-socket
}

const (
	mostHeader = 1 << 20
	mostBody   = 1 << 40
	mostVars   = 1 << 16
	mostMemory = 1 << 40
)

// options makes the rows of clients in, files, scripts and other servers out.
func (r *gatewayParser) options() []option {
	g := &r.config.Gateway
	s := &g.Static
	rows := []option{
		{name: "http-socket", aliases: []string{"http11-socket"}, help: "HOST:PORT: answer HTTP here; :PORT is all addresses, /PATH a unix socket, fd:NAME one that systemd hands over", kind: places, slot: "listen", set: r.setListen},
		{name: "http", aliases: []string{"httprouter"}, help: "HOST:PORT: the same as http-socket", kind: places, slot: "listen", set: r.setListen},
		{name: "socket", aliases: []string{"uwsgi-socket"}, help: "HOST:PORT|PATH: answer web servers here that speak the uwsgi protocol, as nginx does with uwsgi_pass. What they say of their clients is believed: let nobody else connect", kind: places, slot: "listen", set: func(e entry) error { return r.setFront(r.protocol)(e) }},
		{name: "protocol", aliases: []string{"socket-protocol"}, help: "uwsgi|http|scgi|fastcgi: what is spoken on socket", value: "uwsgi", first: true, set: r.setProtocol},
		{name: "fastrouter", help: "HOST:PORT|PATH: the same as socket, always with the uwsgi protocol", kind: places, slot: "listen", set: r.setFront(gateway.WireUWSGI)},
		{name: "scgi-socket", help: "HOST:PORT|PATH: as socket, for web servers that speak SCGI", kind: places, slot: "listen", set: r.setFront(gateway.WireSCGI)},
		{name: "fastcgi-socket", help: "HOST:PORT|PATH: as socket, for web servers that speak FastCGI", kind: places, slot: "listen", set: r.setFront(gateway.WireFastCGI)},
		{name: "reuse-port", help: "several programs may listen on the same addresses: the kernel gives each its share of the connections", kind: yesNo, set: yes(&g.ReusePort)},
		{name: "freebind", help: "addresses need not be there yet, such as one that moves with a lord: who connects to them is answered from the moment they are", kind: yesNo, set: yes(&g.Freebind)},
		{name: "abstract-socket", help: "unix sockets are names of the kernel (@PATH), not files", kind: yesNo, first: true, set: yes(&r.abstract)},
		{name: "chmod-socket", aliases: []string{"chmod"}, help: "MODE of unix sockets, such as 660; yes is 666", kind: yesNo, value: "what the umask leaves", set: r.setSocketMode},
		{name: "chown-socket", help: "USER[:GROUP]: who owns unix sockets", value: "who runs the node", set: r.setSocketOwner},
		{name: "https", aliases: []string{"https-socket"}, help: "HOST:PORT,CERT,KEY[,CIPHERS[,[!]CLIENTCA]]: answer HTTPS here, HTTP/2 for clients that offer it. CERT and KEY are files of PEM and read again when they change; CLIENTCA names the authorities of clients, and ! refuses clients without a certificate", kind: places, slot: "listen", set: r.setHTTPS},
		{name: "https2", help: "addr=HOST:PORT,cert=CERT,key=KEY[,ciphers=CIPHERS][,clientca=[!]CLIENTCA]: the same", kind: places, slot: "listen", set: r.setHTTPS2},
		{name: "sni", help: "NAME CERT,KEY[,CIPHERS[,[!]CLIENTCA]]: another certificate for clients that ask for this name, or for *.NAME, on all addresses of https", kind: list, set: r.setSNI(false)},
		{name: "sni-regexp", help: "REGEX CERT,KEY[,CIPHERS[,[!]CLIENTCA]]: the same for all names that match", kind: list, set: r.setSNI(true)},
		{name: "sni-dir", help: "DIRECTORY: for all other names the certificate NAME.crt with its key NAME.key and, if it is there, the authorities of clients NAME.ca", set: r.setSNIDir},
		{name: "sni-dir-ciphers", help: "CIPHERS: of the certificates of sni-dir", set: text(&g.SNIDir.Ciphers)},
		{name: "http-to-https", help: "HOST:PORT[,HTTPSPORT]: answer here with where the same is under https", kind: places, slot: "listen", set: r.setToHTTPS},
		{name: "https-export-cert", help: "give rules, scripts and servers the certificate of a client, as HTTPS_CC", kind: yesNo, set: yes(&r.config.Router.ExportCert)},
		{name: "enable-proxy-protocol", aliases: []string{"http-enable-proxy-protocol"}, help: "a server in front, such as HAProxy or a load balancer, begins each connection of http and https with the PROXY protocol, version 1 or 2, and is believed who the client is; others are refused", kind: yesNo, set: yes(&g.Introduced)},
		{name: "http-headers-timeout", help: "TIME: from the first byte of a request to the end of its head", value: "10s", set: positive(&g.HeaderTimeout)},
		{name: "socket-timeout", help: "TIME: how long a client may take to send or take some of a body", value: "60s", set: positive(&g.SocketTimeout)},
		{name: "harakiri", help: "TIME: for a request altogether, 504 beyond; harakiri: gives one request another time", value: "any", set: timeOrNone(&r.config.Router.Harakiri)},
		{name: "buffer-size", help: "SIZE: most bytes of a request's head, 431 beyond, or 414 if its first line alone is longer", value: "64K", set: r.setHeader},
		{name: "http-buffer-size", aliases: []string{"fastrouter-buffer-size"}, help: "SIZE: the same; the larger one counts", value: "64K", set: r.setHeader},
		{name: "max-vars", help: "N: most lines of a request's head, 431 beyond", value: "as many as fit", set: count(&g.MaxVars, 1, mostVars)},
		{name: "limit-post", help: "SIZE: most bytes of a request's body, 413 beyond", value: "no limit", set: size(&g.LimitPost, mostBody)},
		{name: "transformation-buffer", help: "SIZE: most bytes of a body that a transformation holds until it is complete", value: "16M", set: size(&g.Transformation, mostHeader<<10)},

		{name: "http-socket-modifier1", aliases: []string{"http-modifier1", "https-socket-modifier1", "scgi-modifier1", "fastcgi-modifier1"}, help: "N: the handler of requests whose rules choose none: 0 is mounts and http-to, 9 is CGI, 35 is the shares of webdav-mount", value: "0", set: modifier(&g.Modifier1)},
		{name: "http-socket-modifier2", aliases: []string{"http-modifier2", "https-socket-modifier2", "scgi-modifier2", "fastcgi-modifier2"}, help: "N: passed on with it", value: "0", set: modifier(&g.Modifier2)},
		{name: "allowed-modifiers", help: "N,N,...: the values of modifier1 that are answered, 501 for all others; whoever may connect to socket chooses it", value: "all", set: r.setAllowed},
		{name: "remap-modifier", help: "N:M,...: a request of modifier1 N is one of M", set: r.setRemap},
		{name: "http-var", help: "NAME=TEXT: a variable of all requests that come by HTTP, for rules, scripts and servers", kind: list, set: r.setHTTPVar},
		{name: "http-server-name-as-http-host", help: "SERVER_NAME is the host that the client names, and not that of the node", kind: yesNo, set: yes(&r.config.Router.ServerName)},
		{name: "reload-mercy", help: "TIME: how long requests that run may take when the node stops or becomes another program", value: "10s", set: positive(&g.StopGrace)},
		{name: "http-to", aliases: []string{"fastrouter-to"}, help: "[KIND:]ADDRESS: a server that requests are passed on to which nothing else answers; several take turns. KIND is uwsgi, http, fcgi or scgi", kind: list, set: r.setHTTPTo},
		{name: "http-fallback", aliases: []string{"fastrouter-fallback"}, help: "[KIND:]ADDRESS: the same, for requests that none of them answers", kind: list, set: r.setFallback},
		{name: subscriptionServer, aliases: []string{"fastrouter-subscription-server"}, help: "HOST:PORT: applications of uWSGI announce themselves here by subscribe-to, with UDP, and get the requests for the host that they name. Whoever can send there is believed, unless subscriptions-sign-check says who may", set: r.setSubscriptions},
		{name: "subscriptions-sign-check", first: true, help: "DIGEST:DIRECTORY: believe announcements only that are signed with the key whose public half is HOST.pem there", set: r.setSubscriptionKeys},
		{name: "subscription-tolerance", aliases: []string{"http-subscription-tolerance"}, help: "TIME: who has not announced himself for so long gets no more requests", value: "17s", set: positive(&g.Subscriptions.Silent)},
		{name: "subscriptions-sign-check-tolerance", help: "TIME: most that the clock of who signs may be off", value: "5m", set: positive(&g.Subscriptions.Skew)},
		{name: "http-subscription-fallback-key", aliases: []string{"fastrouter-subscription-fallback-key"}, help: "NAME: requests for hosts that nobody has announced go to the servers of this one", set: text(&g.Subscriptions.Fallback)},
		{name: "subscribe-to", aliases: []string{"subscribe", "st"}, help: "HOST:PORT:NAME[,MODIFIER1[,DIGEST:FILE]]: announce this node to a router of uWSGI, or to another node, for the host NAME; it gets requests on socket. FILE is a private RSA key to sign with", kind: list, set: r.setSubscribe},
		{name: "subscribe2", help: "server=HOST:PORT,key=NAME[,addr=ADDRESS][,weight=N][,modifier1=N][,modifier2=N][,sign=DIGEST:FILE]: the same", kind: list, set: r.setSubscribe2},
		{name: "subscribe-freq", help: "TIME: how often", value: "10s", set: positive(&g.SubscribeFreq)},
		{name: "http-connect-timeout", help: "TIME: for a server to take a connection", value: "5s", set: positive(&g.ConnectTimeout)},
		{name: "http-timeout", aliases: []string{"fastrouter-timeout"}, help: "TIME: for a server to send or take some bytes, 504 beyond", value: "60s", set: positive(&g.Timeout)},
		{name: "http-harakiri", aliases: []string{"fastrouter-harakiri"}, help: "TIME: for a server to answer a request altogether, with all servers that are asked in its place, 504 beyond", value: "any", set: timeOrNone(&g.Harakiri)},
		{name: "mount", help: "/PREFIX=KIND:ADDRESS: give the paths below to a server of http, uwsgi, fcgi or scgi, or to the files of static:DIRECTORY or cgi:DIRECTORY. go:NAME is a handler of the Go program that has this node inside", kind: list, set: r.setMount},

		{name: "default-app", help: "/PREFIX|N: the mount that answers where none fits, by its prefix or by its number, from 0", set: r.setDefaultApp},
		{name: "no-default-app", help: "there is none, whatever default-app says", kind: yesNo, set: yes(&g.NoDefaultApp)},
		{name: "ignore-script-name", help: "a SCRIPT_NAME that a rule or the server in front has set chooses no mount", kind: yesNo, set: yes(&g.IgnoreScript)},
		{name: "manage-script-name", help: "accepted; a mount always takes its prefix from PATH_INFO to SCRIPT_NAME", kind: yesNo, idle: true, set: ignore},

		{name: "static-map", help: "/PREFIX=DIRECTORY: answer the paths below with files", kind: list, set: r.setStaticMap(false)},
		{name: "static-map2", help: "/PREFIX=DIRECTORY: the same, with PREFIX as part of the file's name", kind: list, set: r.setStaticMap(true)},
		{name: "check-static", aliases: []string{"static-check"}, help: "DIRECTORY: answer every path that is a file here", kind: list, set: add(&s.Check)},
		{name: "check-static-docroot", help: "the same with DOCUMENT_ROOT", kind: yesNo, set: yes(&s.Docroot)},
		{name: "static-skip-ext", help: "ENDING: paths that end so are no files", kind: list, set: add(&s.SkipExt)},
		{name: "static-index", help: "NAME: the file that answers for its directory", kind: list, set: add(&s.Index)},
		{name: "static-safe", help: "DIRECTORY: links may lead out of a directory to here", kind: list, set: add(&s.Safe)},
		{name: "static-cache", help: "SIZE: memory for files up to 64K; 0: none", value: "32M", set: r.setStaticCache},
		{name: "mimefile", aliases: []string{"mime-file"}, help: "FILE: content types, in the form of /etc/mime.types, beside the built-in ones", kind: list, set: add(&g.MimeFiles)},
		{name: "honour-range", help: "no: answer with whole files where a client asks for parts", kind: yesNo, value: "yes", set: r.setHonourRange},
		{name: "fileserve-mode", aliases: []string{"file-serve-mode"}, help: "x-sendfile|nginx: have the server in front send files, by X-Sendfile or X-Accel-Redirect", set: text(&s.Mode)},
		{name: "static-gzip-all", help: "send NAME.br, NAME.zst or NAME.gz in place of NAME to clients that take it", kind: yesNo, set: yes(&s.Gzip.All)},
		{name: "static-gzip", help: "REGEX: the same for files whose path matches", kind: list, set: add(&s.Gzip.Regexes)},
		{name: "static-gzip-dir", aliases: []string{"static-gzip-prefix"}, help: "DIRECTORY: the same for files below", kind: list, set: add(&s.Gzip.Dirs)},
		{name: "static-gzip-ext", aliases: []string{"static-gzip-suffix"}, help: "ENDING: the same for files that end so", kind: list, set: add(&s.Gzip.Exts)},

		{name: "cgi", help: "[/MOUNT=]DIRECTORY|SCRIPT: the scripts of modifier1 9", kind: list, set: r.setCGI},
		{name: "cgi-helper", aliases: []string{"cgi-map-helper"}, help: "ENDING=COMMAND: what runs the scripts that end so", kind: list, set: r.setCGIHelper},
		{name: "cgi-index", help: "NAME: the script that answers for its directory", kind: list, set: add(&g.CGI.Index)},
		{name: "cgi-allowed-ext", help: "ENDING: what may be run, 403 for all else", value: "everything", kind: list, set: add(&g.CGI.AllowedExt)},
		{name: "cgi-from-docroot", help: "the scripts of modifier1 9 lie in DOCUMENT_ROOT, wherever that is, and not where cgi says", kind: yesNo, set: yes(&g.CGI.Docroot)},
		{name: "cgi-safe", help: "DIRECTORY: links may lead out of a directory of scripts to here", kind: list, set: add(&g.CGI.Safe)},
		{name: "cgi-unset", help: "NAME: leave this variable out of the environment of scripts", kind: list, set: add(&g.CGI.Unset)},
		{name: "cgi-timeout", help: "TIME: for a script to say something, 504 beyond", value: "60s", set: positive(&g.CGI.Timeout)},
	}
	rows = append(rows, r.expiresOptions()...)
	for i := range rows {
		rows[i].group = groupGateway
	}
	return rows
}

// expiresOptions makes the rows of when files expire.
func (r *gatewayParser) expiresOptions() []option {
	var rows []option
	for _, o := range []struct{ name, help string }{
		{"static-expires", "REGEX SECONDS: files whose path matches expire so long from now"},
		{"static-expires-uri", "REGEX SECONDS: the same by REQUEST_URI"},
		{"static-expires-path-info", "REGEX SECONDS: the same by PATH_INFO"},
		{"static-expires-type", "TYPE=SECONDS: the same by content type"},
	} {
		rows = append(rows,
			option{name: o.name, help: o.help, kind: list, set: r.setExpires(o.name, false)},
			option{name: o.name + "-mtime", help: o.help[:strings.Index(o.help, ":")] + ": the same, from the file's last change on", kind: list, set: r.setExpires(o.name, true)})
	}
	return rows
}

// listen leaves it to the gateway to judge the address.
func (r *gatewayParser) listen(e entry, l gateway.Listen) error {
	l.Where = e.place.String()
	if r.abstract && l.Addr != "" && !strings.ContainsAny(l.Addr, ":@") {
		l.Addr = "@" + l.Addr
	}
	r.config.Gateway.Listen = append(r.config.Gateway.Listen, l)
	return nil
}

func (r *gatewayParser) setListen(e entry) error { return r.listen(e, gateway.Listen{Addr: e.value}) }

func (r *gatewayParser) setProtocol(e entry) error {
	all := []string{"uwsgi", "http", "scgi", "fastcgi"}
	if !slices.Contains(all, e.value) {
		return fmt.Errorf("%q is none of %s", e.value, strings.Join(all, ", "))
	}
	if r.protocol = gateway.Wire(e.value); e.value == "http" {
		r.protocol = ""
	}
	return nil
}

// isOpen says that other machines can reach an address.
func isOpen(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && host != "localhost" && !net.ParseIP(host).IsLoopback()
}

// setFront is for addresses that a web server in front connects to.
func (r *gatewayParser) setFront(wire gateway.Wire) func(entry) error {
	return func(e entry) error {
		if wire != "" && isOpen(e.value) {
			r.notice(e.place, "%s = %s: whoever can connect there is believed what it says of its clients: see that only the server in front can", e.key, e.value)
		}
		return r.listen(e, gateway.Listen{Addr: e.value, Front: wire})
	}
}

// setSocketMode takes an octal number. As in uWSGI a socket without one is for everybody.
func (r *gatewayParser) setSocketMode(e entry) error {
	if e.value == "yes" || e.value == "true" || e.value == "" {
		e.value = "666"
	}
	mode, err := strconv.ParseUint(e.value, 8, 32)
	if err != nil || mode == 0 || mode > 0o777 {
		return fmt.Errorf("%q is no mode: it has three digits from 0 to 7, such as 660", e.value)
	}
	r.config.Gateway.SocketMode = fs.FileMode(mode)
	return nil
}

func (r *gatewayParser) setSocketOwner(e entry) (err error) {
	r.config.Gateway.SocketOwner, err = gateway.ParseOwner(e.value)
	return err
}

// setHTTPS takes ADDRESS,CERT,KEY[,CIPHERS[,CLIENTCA]].
func (r *gatewayParser) setHTTPS(e entry) error {
	parts := append(strings.SplitN(e.value, ",", 5), "", "")
	if len(parts) < 5 {
		return errors.New("it needs HOST:PORT,CERT,KEY")
	}
	return r.listenTLS(e, parts[0], gateway.TLS{Cert: parts[1], Key: parts[2], Ciphers: parts[3], ClientCA: parts[4]})
}

func (r *gatewayParser) setSNI(regexp bool) func(entry) error {
	return func(e entry) error {
		name, rest := cutWord(e.value)
		parts := append(strings.SplitN(rest, ",", 4), "", "")
		if len(parts) < 4 || parts[0] == "" || parts[1] == "" {
			return errors.New("it needs NAME CERT,KEY")
		}
		t := gateway.TLS{Cert: parts[0], Key: parts[1], Ciphers: parts[2], ClientCA: parts[3]}
		r.config.Gateway.SNI = append(r.config.Gateway.SNI, gateway.SNI{Name: name, Regexp: regexp, TLS: t, Where: e.place.String()})
		return nil
	}
}

func (r *gatewayParser) setSNIDir(e entry) error {
	r.config.Gateway.SNIDir.Path, r.config.Gateway.SNIDir.Where = e.value, e.place.String()
	return nil
}

func (r *gatewayParser) setHTTPS2(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	var addr string
	var t gateway.TLS
	for _, p := range pairs {
		switch p.key {
		case "addr":
			addr = p.value
		case "cert", "crt":
			t.Cert = p.value
		case "key":
			t.Key = p.value
		case "ciphers":
			t.Ciphers = p.value
		case "clientca", "client_ca":
			t.ClientCA = p.value
		case "spdy": // HTTP/2 is in its place
		default:
			return fmt.Errorf("%q is none of addr, cert, key, ciphers and clientca", p.key)
		}
	}
	return r.listenTLS(e, addr, t)
}

func (r *gatewayParser) listenTLS(e entry, addr string, t gateway.TLS) error {
	switch {
	case addr == "" || t.Cert == "" || t.Key == "":
		return errors.New("it needs an address, a file with the certificate, and one with its key")
	case strings.HasPrefix(addr, "="):
		return fmt.Errorf("%s would be a shared-socket, which there are none of: write HOST:PORT", addr)
	}
	return r.listen(e, gateway.Listen{Addr: addr, TLS: &t})
}

func (r *gatewayParser) setToHTTPS(e entry) error {
	addr, port, _ := strings.Cut(e.value, ",")
	if port != "" {
		if _, err := parseCount(port, 1, 65535); err != nil {
			return err
		}
	}
	return r.listen(e, gateway.Listen{Addr: addr, ToHTTPS: true, Port: port})
}

func (r *gatewayParser) setRemap(e entry) error {
	r.config.Gateway.Remap = map[uint8]uint8{}
	for pair := range strings.SplitSeq(e.value, ",") {
		from, to, _ := strings.Cut(strings.TrimSpace(pair), ":")
		n, err := parseByte(from)
		m, err2 := parseByte(to)
		if err := errors.Join(err, err2); err != nil {
			return fmt.Errorf("%q is not N:M, with numbers up to 255", pair)
		}
		r.config.Gateway.Remap[n] = m
	}
	return nil
}

func (r *gatewayParser) setHTTPVar(e entry) error {
	name, value, ok := strings.Cut(e.value, "=")
	if !ok || name == "" {
		return errors.New("it needs NAME=TEXT")
	}
	r.config.Router.Vars = append(r.config.Router.Vars, [2]string{name, value})
	return nil
}

func (r *gatewayParser) setHTTPTo(e entry) error {
	r.config.Gateway.To = append(r.config.Gateway.To, proxy.UpstreamConfig{Target: e.value, Where: e.place.String()})
	return nil
}

func (r *gatewayParser) setFallback(e entry) error {
	r.config.Gateway.Fallback = append(r.config.Gateway.Fallback, proxy.UpstreamConfig{Target: e.value, Where: e.place.String()})
	return nil
}

func (r *gatewayParser) setMount(e entry) error {
	prefix, target, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("it needs /PREFIX=KIND:ADDRESS")
	}
	r.config.Gateway.Mounts = append(r.config.Gateway.Mounts, gateway.Mount{Prefix: prefix, Target: target, Where: e.place.String()})
	return nil
}

func (r *gatewayParser) setDefaultApp(e entry) error {
	r.config.Gateway.DefaultApp, r.config.Gateway.DefaultWhere = e.value, e.place.String()
	return nil
}

// setHeader takes the larger size: uWSGI has one for its router and one for the workers behind.
func (r *gatewayParser) setHeader(e entry) error {
	n, err := parseSize(e.value, mostHeader)
	r.config.Gateway.MaxHeader = max(r.config.Gateway.MaxHeader, n)
	return err
}

func (r *gatewayParser) setStaticMap(whole bool) func(entry) error {
	return func(e entry) error {
		prefix, dir, ok := strings.Cut(e.value, "=")
		if !ok {
			return errors.New("it needs /PREFIX=DIRECTORY")
		}
		m := static.Map{Prefix: prefix, Dir: dir, Whole: whole, Where: e.place.String()}
		r.config.Gateway.Static.Maps = append(r.config.Gateway.Static.Maps, m)
		return nil
	}
}

func (r *gatewayParser) setStaticCache(e entry) error {
	if e.value == "0" {
		r.config.Gateway.Static.Cache = -1
		return nil
	}
	return size(&r.config.Gateway.Static.Cache, mostMemory)(e)
}

func (r *gatewayParser) setHonourRange(e entry) error {
	r.config.Gateway.Static.WholeFiles = !parseFlag(e.value)
	return nil
}

func (r *gatewayParser) setExpires(of string, mtime bool) func(entry) error {
	return func(e entry) error {
		separator := " "
		if strings.HasSuffix(of, "-type") {
			separator = "="
		}
		at := strings.LastIndex(e.value, separator)
		if at < 0 {
			return fmt.Errorf("%q has no seconds behind a %q", e.value, separator)
		}
		seconds, err := parseCount(e.value[at+1:], 0, 1<<31-1)
		if err != nil {
			return err
		}
		x := static.Expires{Of: of, Test: strings.TrimRight(e.value[:at], " \t"), Seconds: seconds, Mtime: mtime, Where: e.place.String()}
		r.config.Gateway.Static.Expires = append(r.config.Gateway.Static.Expires, x)
		return nil
	}
}

func (r *gatewayParser) setCGI(e entry) error {
	mount, path, ok := strings.Cut(e.value, "=")
	if !ok {
		mount, path = "", e.value
	}
	r.config.Gateway.CGI.Dirs = append(r.config.Gateway.CGI.Dirs, cgi.Dir{Mount: mount, Path: path, Where: e.place.String()})
	return nil
}

func (r *gatewayParser) setCGIHelper(e entry) error {
	ext, command, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("it needs ENDING=COMMAND")
	}
	r.config.Gateway.CGI.Helpers = append(r.config.Gateway.CGI.Helpers, cgi.Helper{Ext: ext, Command: command})
	return nil
}

func (r *gatewayParser) setAllowed(e entry) error {
	r.config.Gateway.Allowed = nil
	for item := range strings.SplitSeq(e.value, ",") {
		var n uint8
		if err := modifier(&n)(entry{value: strings.TrimSpace(item)}); err != nil {
			return err
		}
		r.config.Gateway.Allowed = append(r.config.Gateway.Allowed, n)
	}
	return nil
}

// modifier takes one of uWSGI's numbers for handlers.
func modifier(p *uint8) func(entry) error {
	return func(e entry) error {
		n, err := parseByte(e.value)
		if err == nil {
			*p = n
		}
		return err
	}
}
