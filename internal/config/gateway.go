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
	maxHeaderSize      = 1 << 20
	maxBodySize        = 1 << 40
	maxVars            = 1 << 16
	maxStaticCacheSize = 1 << 40
)

// options makes the rows of clients in, files, scripts and other servers out.
func (p *gatewayParser) options() []option {
	g := &p.config.Gateway
	s := &g.Static
	rows := []option{
		{name: "http-socket", aliases: []string{"http11-socket"}, help: "HOST:PORT: answer HTTP here; :PORT is all addresses, /PATH a unix socket, fd:NAME one that systemd hands over", kind: kindAddressList, slot: "listen", set: p.setListen},
		{name: "http", aliases: []string{"httprouter"}, help: "HOST:PORT: the same as http-socket", kind: kindAddressList, slot: "listen", set: p.setListen},
		{name: "socket", aliases: []string{"uwsgi-socket"}, help: "HOST:PORT|PATH: answer web servers here that speak the uwsgi protocol, as nginx does with uwsgi_pass. What they say of their clients is believed: let nobody else connect", kind: kindAddressList, slot: "listen", set: func(e entry) error { return p.listenProtocol(p.protocol)(e) }},
		{name: "protocol", aliases: []string{"socket-protocol"}, help: "uwsgi|http|scgi|fastcgi: what is spoken on socket", defaultText: "uwsgi", priority: true, set: p.setProtocol},
		{name: "fastrouter", help: "HOST:PORT|PATH: the same as socket, always with the uwsgi protocol", kind: kindAddressList, slot: "listen", set: p.listenProtocol(gateway.WireUWSGI)},
		{name: "scgi-socket", help: "HOST:PORT|PATH: as socket, for web servers that speak SCGI", kind: kindAddressList, slot: "listen", set: p.listenProtocol(gateway.WireSCGI)},
		{name: "fastcgi-socket", help: "HOST:PORT|PATH: as socket, for web servers that speak FastCGI", kind: kindAddressList, slot: "listen", set: p.listenProtocol(gateway.WireFastCGI)},
		{name: "reuse-port", help: "several programs may listen on the same addresses: the kernel gives each its share of the connections", kind: kindBool, set: setBool(&g.ReusePort)},
		{name: "freebind", help: "addresses need not be there yet, such as one that moves with a lord: who connects to them is answered from the moment they are", kind: kindBool, set: setBool(&g.Freebind)},
		{name: "abstract-socket", help: "unix sockets are names of the kernel (@PATH), not files", kind: kindBool, priority: true, set: setBool(&p.abstract)},
		{name: "chmod-socket", aliases: []string{"chmod"}, help: "MODE of unix sockets, such as 660; yes is 666", kind: kindBool, defaultText: "what the umask leaves", set: p.setSocketMode},
		{name: "chown-socket", help: "USER[:GROUP]: who owns unix sockets", defaultText: "who runs the node", set: p.setSocketOwner},
		{name: "https", aliases: []string{"https-socket"}, help: "HOST:PORT,CERT,KEY[,CIPHERS[,[!]CLIENTCA]]: answer HTTPS here, HTTP/2 for clients that offer it. CERT and KEY are files of PEM and read again when they change; CLIENTCA names the authorities of clients, and ! refuses clients without a certificate", kind: kindAddressList, slot: "listen", set: p.setHTTPS},
		{name: "https2", help: "addr=HOST:PORT,cert=CERT,key=KEY[,ciphers=CIPHERS][,clientca=[!]CLIENTCA]: the same", kind: kindAddressList, slot: "listen", set: p.setHTTPS2},
		{name: "sni", help: "NAME CERT,KEY[,CIPHERS[,[!]CLIENTCA]]: another certificate for clients that ask for this name, or for *.NAME, on all addresses of https", kind: kindList, set: p.setSNI(false)},
		{name: "sni-regexp", help: "REGEX CERT,KEY[,CIPHERS[,[!]CLIENTCA]]: the same for all names that match", kind: kindList, set: p.setSNI(true)},
		{name: "sni-dir", help: "DIRECTORY: for all other names the certificate NAME.crt with its key NAME.key and, if it is there, the authorities of clients NAME.ca", set: p.setSNIDir},
		{name: "sni-dir-ciphers", help: "CIPHERS: of the certificates of sni-dir", set: setString(&g.SNIDir.Ciphers)},
		{name: "http-to-https", help: "HOST:PORT[,HTTPSPORT]: answer here with where the same is under https", kind: kindAddressList, slot: "listen", set: p.setToHTTPS},
		{name: "https-export-cert", help: "give rules, scripts and servers the certificate of a client, as HTTPS_CC", kind: kindBool, set: setBool(&p.config.Router.ExportCert)},
		{name: "enable-proxy-protocol", aliases: []string{"http-enable-proxy-protocol"}, help: "a server in front, such as HAProxy or a load balancer, begins each connection of http and https with the PROXY protocol, version 1 or 2, and is believed who the client is; others are refused", kind: kindBool, set: setBool(&g.Introduced)},
		{name: "http-headers-timeout", help: "TIME: from the first byte of a request to the end of its head", defaultText: "10s", set: setPositiveDuration(&g.HeaderTimeout)},
		{name: "socket-timeout", help: "TIME: how long a client may take to send or take some of a body", defaultText: "60s", set: setPositiveDuration(&g.SocketTimeout)},
		{name: "harakiri", help: "TIME: for a request altogether, 504 beyond; harakiri: gives one request another time", defaultText: "any", set: setDuration(&p.config.Router.Harakiri)},
		{name: "buffer-size", help: "SIZE: most bytes of a request's head, 431 beyond, or 414 if its first line alone is longer", defaultText: "64K", set: p.setMaxHeaderSize},
		{name: "http-buffer-size", aliases: []string{"fastrouter-buffer-size"}, help: "SIZE: the same; the larger one counts", defaultText: "64K", set: p.setMaxHeaderSize},
		{name: "max-vars", help: "N: most lines of a request's head, 431 beyond", defaultText: "as many as fit", set: setInt(&g.MaxVars, 1, maxVars)},
		{name: "limit-post", help: "SIZE: most bytes of a request's body, 413 beyond", defaultText: "no limit", set: setSize(&g.LimitPost, maxBodySize)},
		{name: "transformation-buffer", help: "SIZE: most bytes of a body that a transformation holds until it is complete", defaultText: "16M", set: setSize(&g.Transformation, maxHeaderSize<<10)},

		{name: "http-socket-modifier1", aliases: []string{"http-modifier1", "https-socket-modifier1", "scgi-modifier1", "fastcgi-modifier1"}, help: "N: the handler of requests whose rules choose none: 0 is mounts and http-to, 9 is CGI, 35 is the shares of webdav-mount", defaultText: "0", set: setModifier(&g.Modifier1)},
		{name: "http-socket-modifier2", aliases: []string{"http-modifier2", "https-socket-modifier2", "scgi-modifier2", "fastcgi-modifier2"}, help: "N: passed on with it", defaultText: "0", set: setModifier(&g.Modifier2)},
		{name: "allowed-modifiers", help: "N,N,...: the values of modifier1 that are answered, 501 for all others; whoever may connect to socket chooses it", defaultText: "all", set: p.setAllowedModifiers},
		{name: "remap-modifier", help: "N:M,...: a request of modifier1 N is one of M", set: p.setRemap},
		{name: "http-var", help: "NAME=TEXT: a variable of all requests that come by HTTP, for rules, scripts and servers", kind: kindList, set: p.setHTTPVar},
		{name: "http-server-name-as-http-host", help: "SERVER_NAME is the host that the client names, and not that of the node", kind: kindBool, set: setBool(&p.config.Router.ServerName)},
		{name: "reload-mercy", help: "TIME: how long requests that run may take when the node stops or becomes another program", defaultText: "10s", set: setPositiveDuration(&g.StopGrace)},
		{name: "http-to", aliases: []string{"fastrouter-to"}, help: "[KIND:]ADDRESS: a server that requests are passed on to which nothing else answers; several take turns. KIND is uwsgi, http, fcgi or scgi", kind: kindList, set: p.setHTTPTo},
		{name: "http-fallback", aliases: []string{"fastrouter-fallback"}, help: "[KIND:]ADDRESS: the same, for requests that none of them answers", kind: kindList, set: p.setFallback},
		{name: subscriptionServer, aliases: []string{"fastrouter-subscription-server"}, help: "HOST:PORT: applications of uWSGI announce themselves here by subscribe-to, with UDP, and get the requests for the host that they name. Whoever can send there is believed, unless subscriptions-sign-check says who may", set: p.setSubscriptions},
		{name: "subscriptions-sign-check", priority: true, help: "DIGEST:DIRECTORY: believe announcements only that are signed with the key whose public half is HOST.pem there", set: p.setSubscriptionKeys},
		{name: "subscription-tolerance", aliases: []string{"http-subscription-tolerance"}, help: "TIME: who has not announced himself for so long gets no more requests", defaultText: "17s", set: setPositiveDuration(&g.Subscriptions.Silent)},
		{name: "subscriptions-sign-check-tolerance", help: "TIME: most that the clock of who signs may be off", defaultText: "5m", set: setPositiveDuration(&g.Subscriptions.Skew)},
		{name: "http-subscription-fallback-key", aliases: []string{"fastrouter-subscription-fallback-key"}, help: "NAME: requests for hosts that nobody has announced go to the servers of this one", set: setString(&g.Subscriptions.Fallback)},
		{name: "subscribe-to", aliases: []string{"subscribe", "st"}, help: "HOST:PORT:NAME[,MODIFIER1[,DIGEST:FILE]]: announce this node to a router of uWSGI, or to another node, for the host NAME; it gets requests on socket. FILE is a private RSA key to sign with", kind: kindList, set: p.setSubscribe},
		{name: "subscribe2", help: "server=HOST:PORT,key=NAME[,addr=ADDRESS][,weight=N][,modifier1=N][,modifier2=N][,sign=DIGEST:FILE]: the same", kind: kindList, set: p.setSubscribe2},
		{name: "subscribe-freq", help: "TIME: how often", defaultText: "10s", set: setPositiveDuration(&g.SubscribeFreq)},
		{name: "http-connect-timeout", help: "TIME: for a server to take a connection", defaultText: "5s", set: setPositiveDuration(&g.ConnectTimeout)},
		{name: "http-timeout", aliases: []string{"fastrouter-timeout"}, help: "TIME: for a server to send or take some bytes, 504 beyond", defaultText: "60s", set: setPositiveDuration(&g.Timeout)},
		{name: "http-harakiri", aliases: []string{"fastrouter-harakiri"}, help: "TIME: for a server to answer a request altogether, with all servers that are asked in its place, 504 beyond", defaultText: "any", set: setDuration(&g.Harakiri)},
		{name: "mount", help: "/PREFIX=KIND:ADDRESS: give the paths below to a server of http, uwsgi, fcgi or scgi, or to the files of static:DIRECTORY or cgi:DIRECTORY. go:NAME is a handler of the Go program that has this node inside", kind: kindList, set: p.setMount},

		{name: "default-app", help: "/PREFIX|N: the mount that answers where none fits, by its prefix or by its number, from 0", set: p.setDefaultApp},
		{name: "no-default-app", help: "there is none, whatever default-app says", kind: kindBool, set: setBool(&g.NoDefaultApp)},
		{name: "ignore-script-name", help: "a SCRIPT_NAME that a rule or the server in front has set chooses no mount", kind: kindBool, set: setBool(&g.IgnoreScript)},
		{name: "manage-script-name", help: "accepted; a mount always takes its prefix from PATH_INFO to SCRIPT_NAME", kind: kindBool, noOp: true, set: ignore},

		{name: "static-map", help: "/PREFIX=DIRECTORY: answer the paths below with files", kind: kindList, set: p.setStaticMap(false)},
		{name: "static-map2", help: "/PREFIX=DIRECTORY: the same, with PREFIX as part of the file's name", kind: kindList, set: p.setStaticMap(true)},
		{name: "check-static", aliases: []string{"static-check"}, help: "DIRECTORY: answer every path that is a file here", kind: kindList, set: appendString(&s.Check)},
		{name: "check-static-docroot", help: "the same with DOCUMENT_ROOT", kind: kindBool, set: setBool(&s.Docroot)},
		{name: "static-skip-ext", help: "ENDING: paths that end so are no files", kind: kindList, set: appendString(&s.SkipExt)},
		{name: "static-index", help: "NAME: the file that answers for its directory", kind: kindList, set: appendString(&s.Index)},
		{name: "static-safe", help: "DIRECTORY: links may lead out of a directory to here", kind: kindList, set: appendString(&s.Safe)},
		{name: "static-cache", help: "SIZE: memory for files up to 64K; 0: none", defaultText: "32M", set: p.setStaticCache},
		{name: "mimefile", aliases: []string{"mime-file"}, help: "FILE: content types, in the form of /etc/mime.types, beside the built-in ones", kind: kindList, set: appendString(&g.MimeFiles)},
		{name: "honour-range", help: "no: answer with whole files where a client asks for parts", kind: kindBool, defaultText: "yes", set: p.setHonourRange},
		{name: "fileserve-mode", aliases: []string{"file-serve-mode"}, help: "x-sendfile|nginx: have the server in front send files, by X-Sendfile or X-Accel-Redirect", set: setString(&s.Mode)},
		{name: "static-gzip-all", help: "send NAME.br, NAME.zst or NAME.gz in place of NAME to clients that take it", kind: kindBool, set: setBool(&s.Gzip.All)},
		{name: "static-gzip", help: "REGEX: the same for files whose path matches", kind: kindList, set: appendString(&s.Gzip.Regexes)},
		{name: "static-gzip-dir", aliases: []string{"static-gzip-prefix"}, help: "DIRECTORY: the same for files below", kind: kindList, set: appendString(&s.Gzip.Dirs)},
		{name: "static-gzip-ext", aliases: []string{"static-gzip-suffix"}, help: "ENDING: the same for files that end so", kind: kindList, set: appendString(&s.Gzip.Exts)},

		{name: "cgi", help: "[/MOUNT=]DIRECTORY|SCRIPT: the scripts of modifier1 9", kind: kindList, set: p.setCGI},
		{name: "cgi-helper", aliases: []string{"cgi-map-helper"}, help: "ENDING=COMMAND: what runs the scripts that end so", kind: kindList, set: p.setCGIHelper},
		{name: "cgi-index", help: "NAME: the script that answers for its directory", kind: kindList, set: appendString(&g.CGI.Index)},
		{name: "cgi-allowed-ext", help: "ENDING: what may be run, 403 for all else", defaultText: "everything", kind: kindList, set: appendString(&g.CGI.AllowedExt)},
		{name: "cgi-from-docroot", help: "the scripts of modifier1 9 lie in DOCUMENT_ROOT, wherever that is, and not where cgi says", kind: kindBool, set: setBool(&g.CGI.Docroot)},
		{name: "cgi-safe", help: "DIRECTORY: links may lead out of a directory of scripts to here", kind: kindList, set: appendString(&g.CGI.Safe)},
		{name: "cgi-unset", help: "NAME: leave this variable out of the environment of scripts", kind: kindList, set: appendString(&g.CGI.Unset)},
		{name: "cgi-timeout", help: "TIME: for a script to say something, 504 beyond", defaultText: "60s", set: setPositiveDuration(&g.CGI.Timeout)},
	}
	rows = append(rows, p.expiresOptions()...)
	for i := range rows {
		rows[i].group = groupGateway
	}
	return rows
}

// expiresOptions makes the rows of when files expire.
func (p *gatewayParser) expiresOptions() []option {
	var rows []option
	for _, o := range []struct{ name, help string }{
		{"static-expires", "REGEX SECONDS: files whose path matches expire so long from now"},
		{"static-expires-uri", "REGEX SECONDS: the same by REQUEST_URI"},
		{"static-expires-path-info", "REGEX SECONDS: the same by PATH_INFO"},
		{"static-expires-type", "TYPE=SECONDS: the same by content type"},
	} {
		rows = append(rows,
			option{name: o.name, help: o.help, kind: kindList, set: p.setExpires(o.name, false)},
			option{name: o.name + "-mtime", help: o.help[:strings.Index(o.help, ":")] + ": the same, from the file's last change on", kind: kindList, set: p.setExpires(o.name, true)})
	}
	return rows
}

// listen leaves it to the gateway to judge the address.
func (p *gatewayParser) listen(e entry, l gateway.Listen) error {
	l.Where = e.position.String()
	if p.abstract && l.Addr != "" && !strings.ContainsAny(l.Addr, ":@") {
		l.Addr = "@" + l.Addr
	}
	p.config.Gateway.Listen = append(p.config.Gateway.Listen, l)
	return nil
}

func (p *gatewayParser) setListen(e entry) error { return p.listen(e, gateway.Listen{Addr: e.value}) }

func (p *gatewayParser) setProtocol(e entry) error {
	all := []string{"uwsgi", "http", "scgi", "fastcgi"}
	if !slices.Contains(all, e.value) {
		return fmt.Errorf("%q is none of %s", e.value, strings.Join(all, ", "))
	}
	if p.protocol = gateway.Wire(e.value); e.value == "http" {
		p.protocol = ""
	}
	return nil
}

// isRemotelyReachable says that other machines can reach an address.
func isRemotelyReachable(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && host != "localhost" && !net.ParseIP(host).IsLoopback()
}

// listenProtocol is for addresses that a web server in front connects to.
func (p *gatewayParser) listenProtocol(wire gateway.Wire) func(entry) error {
	return func(e entry) error {
		if wire != "" && isRemotelyReachable(e.value) {
			p.notice(e.position, "%s = %s: whoever can connect there is believed what it says of its clients: see that only the server in front can", e.key, e.value)
		}
		return p.listen(e, gateway.Listen{Addr: e.value, Front: wire})
	}
}

// setSocketMode takes an octal number. As in uWSGI a socket without one is for everybody.
func (p *gatewayParser) setSocketMode(e entry) error {
	if e.value == "yes" || e.value == "true" || e.value == "" {
		e.value = "666"
	}
	mode, err := strconv.ParseUint(e.value, 8, 32)
	if err != nil || mode == 0 || mode > 0o777 {
		return fmt.Errorf("%q is no mode: it has three digits from 0 to 7, such as 660", e.value)
	}
	p.config.Gateway.SocketMode = fs.FileMode(mode)
	return nil
}

func (p *gatewayParser) setSocketOwner(e entry) (err error) {
	p.config.Gateway.SocketOwner, err = gateway.ParseOwner(e.value)
	return err
}

// setHTTPS takes ADDRESS,CERT,KEY[,CIPHERS[,CLIENTCA]].
func (p *gatewayParser) setHTTPS(e entry) error {
	parts := append(strings.SplitN(e.value, ",", 5), "", "")
	if len(parts) < 5 {
		return errors.New("it needs HOST:PORT,CERT,KEY")
	}
	return p.listenTLS(e, parts[0], gateway.TLS{Cert: parts[1], Key: parts[2], Ciphers: parts[3], ClientCA: parts[4]})
}

func (p *gatewayParser) setSNI(regexp bool) func(entry) error {
	return func(e entry) error {
		name, rest := cutWord(e.value)
		parts := append(strings.SplitN(rest, ",", 4), "", "")
		if len(parts) < 4 || parts[0] == "" || parts[1] == "" {
			return errors.New("it needs NAME CERT,KEY")
		}
		t := gateway.TLS{Cert: parts[0], Key: parts[1], Ciphers: parts[2], ClientCA: parts[3]}
		p.config.Gateway.SNI = append(p.config.Gateway.SNI, gateway.SNI{Name: name, Regexp: regexp, TLS: t, Where: e.position.String()})
		return nil
	}
}

func (p *gatewayParser) setSNIDir(e entry) error {
	p.config.Gateway.SNIDir.Path, p.config.Gateway.SNIDir.Where = e.value, e.position.String()
	return nil
}

func (p *gatewayParser) setHTTPS2(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return err
	}
	var addr string
	var t gateway.TLS
	for _, kv := range pairs {
		switch kv.key {
		case "addr":
			addr = kv.value
		case "cert", "crt":
			t.Cert = kv.value
		case "key":
			t.Key = kv.value
		case "ciphers":
			t.Ciphers = kv.value
		case "clientca", "client_ca":
			t.ClientCA = kv.value
		case "spdy": // HTTP/2 is in its place
		default:
			return fmt.Errorf("%q is none of addr, cert, key, ciphers and clientca", kv.key)
		}
	}
	return p.listenTLS(e, addr, t)
}

func (p *gatewayParser) listenTLS(e entry, addr string, t gateway.TLS) error {
	switch {
	case addr == "" || t.Cert == "" || t.Key == "":
		return errors.New("it needs an address, a file with the certificate, and one with its key")
	case strings.HasPrefix(addr, "="):
		return fmt.Errorf("%s would be a shared-socket, which there are none of: write HOST:PORT", addr)
	}
	return p.listen(e, gateway.Listen{Addr: addr, TLS: &t})
}

func (p *gatewayParser) setToHTTPS(e entry) error {
	addr, port, _ := strings.Cut(e.value, ",")
	if port != "" {
		if _, err := parseIntInRange(port, 1, 65535); err != nil {
			return err
		}
	}
	return p.listen(e, gateway.Listen{Addr: addr, ToHTTPS: true, Port: port})
}

func (p *gatewayParser) setRemap(e entry) error {
	p.config.Gateway.Remap = map[uint8]uint8{}
	for pair := range strings.SplitSeq(e.value, ",") {
		from, to, _ := strings.Cut(strings.TrimSpace(pair), ":")
		n, err := parseByte(from)
		m, err2 := parseByte(to)
		if err := errors.Join(err, err2); err != nil {
			return fmt.Errorf("%q is not N:M, with numbers up to 255", pair)
		}
		p.config.Gateway.Remap[n] = m
	}
	return nil
}

func (p *gatewayParser) setHTTPVar(e entry) error {
	name, value, ok := strings.Cut(e.value, "=")
	if !ok || name == "" {
		return errors.New("it needs NAME=TEXT")
	}
	p.config.Router.Vars = append(p.config.Router.Vars, [2]string{name, value})
	return nil
}

func (p *gatewayParser) setHTTPTo(e entry) error {
	p.config.Gateway.To = append(p.config.Gateway.To, proxy.UpstreamConfig{Target: e.value, Where: e.position.String()})
	return nil
}

func (p *gatewayParser) setFallback(e entry) error {
	p.config.Gateway.Fallback = append(p.config.Gateway.Fallback, proxy.UpstreamConfig{Target: e.value, Where: e.position.String()})
	return nil
}

func (p *gatewayParser) setMount(e entry) error {
	prefix, target, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("it needs /PREFIX=KIND:ADDRESS")
	}
	p.config.Gateway.Mounts = append(p.config.Gateway.Mounts, gateway.Mount{Prefix: prefix, Target: target, Where: e.position.String()})
	return nil
}

func (p *gatewayParser) setDefaultApp(e entry) error {
	p.config.Gateway.DefaultApp, p.config.Gateway.DefaultWhere = e.value, e.position.String()
	return nil
}

// setMaxHeaderSize takes the larger size: uWSGI has one for its router and one for the workers behind.
func (p *gatewayParser) setMaxHeaderSize(e entry) error {
	n, err := parseSize(e.value, maxHeaderSize)
	p.config.Gateway.MaxHeader = max(p.config.Gateway.MaxHeader, n)
	return err
}

func (p *gatewayParser) setStaticMap(whole bool) func(entry) error {
	return func(e entry) error {
		prefix, dir, ok := strings.Cut(e.value, "=")
		if !ok {
			return errors.New("it needs /PREFIX=DIRECTORY")
		}
		m := static.Map{Prefix: prefix, Dir: dir, Whole: whole, Where: e.position.String()}
		p.config.Gateway.Static.Maps = append(p.config.Gateway.Static.Maps, m)
		return nil
	}
}

func (p *gatewayParser) setStaticCache(e entry) error {
	if e.value == "0" {
		p.config.Gateway.Static.Cache = -1
		return nil
	}
	return setSize(&p.config.Gateway.Static.Cache, maxStaticCacheSize)(e)
}

func (p *gatewayParser) setHonourRange(e entry) error {
	p.config.Gateway.Static.WholeFiles = !parseBool(e.value)
	return nil
}

func (p *gatewayParser) setExpires(of string, mtime bool) func(entry) error {
	return func(e entry) error {
		separator := " "
		if strings.HasSuffix(of, "-type") {
			separator = "="
		}
		at := strings.LastIndex(e.value, separator)
		if at < 0 {
			return fmt.Errorf("%q has no seconds behind a %q", e.value, separator)
		}
		seconds, err := parseIntInRange(e.value[at+1:], 0, 1<<31-1)
		if err != nil {
			return err
		}
		x := static.Expires{Of: of, Test: strings.TrimRight(e.value[:at], " \t"), Seconds: seconds, Mtime: mtime, Where: e.position.String()}
		p.config.Gateway.Static.Expires = append(p.config.Gateway.Static.Expires, x)
		return nil
	}
}

func (p *gatewayParser) setCGI(e entry) error {
	mount, path, ok := strings.Cut(e.value, "=")
	if !ok {
		mount, path = "", e.value
	}
	p.config.Gateway.CGI.Dirs = append(p.config.Gateway.CGI.Dirs, cgi.Dir{Mount: mount, Path: path, Where: e.position.String()})
	return nil
}

func (p *gatewayParser) setCGIHelper(e entry) error {
	ext, command, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("it needs ENDING=COMMAND")
	}
	p.config.Gateway.CGI.Helpers = append(p.config.Gateway.CGI.Helpers, cgi.Helper{Ext: ext, Command: command})
	return nil
}

func (p *gatewayParser) setAllowedModifiers(e entry) error {
	p.config.Gateway.Allowed = nil
	for item := range strings.SplitSeq(e.value, ",") {
		var n uint8
		if err := setModifier(&n)(entry{value: strings.TrimSpace(item)}); err != nil {
			return err
		}
		p.config.Gateway.Allowed = append(p.config.Gateway.Allowed, n)
	}
	return nil
}

// setModifier takes one of uWSGI's numbers for handlers.
func setModifier(p *uint8) func(entry) error {
	return func(e entry) error {
		n, err := parseByte(e.value)
		if err == nil {
			*p = n
		}
		return err
	}
}
