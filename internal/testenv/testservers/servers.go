// Package testservers configures and starts real third-party servers (FreeRADIUS, OpenLDAP and MIT Kerberos) for tests
// and benchmarks. Each server runs in its own directory and has the same test user.
package testservers

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// User and Password are the credentials that every server accepts.
const User, Password = "alice", "wonderland"

// Secret is the RADIUS shared secret.
const Secret = "a secret of more than 16 bytes"

// The base DN of the LDAP directory, and the account that may search it.
const (
	Base         = "dc=example,dc=org"
	Root         = "cn=root," + Base
	RootPassword = "rootpw"
)

// FreeRADIUS writes a FreeRADIUS configuration to dir and returns the unstarted command. For compatibility with uWSGI,
// the server does not add a Message-Authenticator to its replies.
func FreeRADIUS(dir, addr string) (*exec.Cmd, error) {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}

	conf := strings.NewReplacer("DIR", dir, "PORT", port, "SECRET", Secret).Replace(`name = radiusd
prefix = DIR
logdir = DIR
run_dir = DIR
libdir = /usr/lib/freeradius
pidfile = DIR/radiusd.pid
max_requests = 65536
cleanup_delay = 2
hostname_lookups = no
security {
	reject_delay = 0
	max_attributes = 200
}
thread pool {
	start_servers = 4
	max_servers = 8
	min_spare_servers = 1
	max_spare_servers = 4
	max_queue_size = 65536
}
client here {
	ipaddr = 127.0.0.0/8
	secret = "SECRET"
	require_message_authenticator = no
}
modules {
	pap { }
	files {
		usersfile = DIR/users
	}
}
server default {
	listen {
		type = auth
		ipaddr = 127.0.0.1
		port = PORT
	}
	authorize {
		files
		pap
	}
	authenticate {
		Auth-Type PAP {
			pap
		}
	}
}
`)

	users := User + "\tCleartext-Password := \"" + Password + "\"\n"
	err = errors.Join(os.WriteFile(filepath.Join(dir, "radiusd.conf"), []byte(conf), 0o600),
		os.WriteFile(filepath.Join(dir, "users"), []byte(users), 0o600))
	return exec.Command("/usr/sbin/freeradius", "-f", "-l", "stdout", "-d", dir), err
}

// RADIUSOverTLS is the FreeRADIUS configuration fragment for RADIUS over TLS. Replace DIR with the directory written by
// [Certificates] and TLS with the port.
const RADIUSOverTLS = `clients radsec {
	client here {
		ipaddr = 127.0.0.0/8
		proto = tls
		secret = radsec
	}
}
listen {
	type = auth
	ipaddr = 127.0.0.1
	port = TLS
	proto = tcp
	virtual_server = default
	clients = radsec
	tls {
		private_key_file = DIR/server.key
		certificate_file = DIR/server.pem
		ca_file = DIR/ca.pem
		fragment_size = 8192
		include_length = yes
		check_crl = no
		cipher_list = "DEFAULT"
		tls_min_version = "1.2"
		tls_max_version = "1.2"
		require_client_cert = yes
	}
}
`

// FreeRADIUSOverTLS is like [FreeRADIUS] but also accepts TLS connections from clients with a certificate signed by
// ca.pem in dir.
func FreeRADIUSOverTLS(dir, addr string) (*exec.Cmd, error) {
	cmd, err := FreeRADIUS(dir, addr)
	if err != nil {
		return nil, err
	}
	_, port, _ := net.SplitHostPort(addr) // FreeRADIUS has validated addr
	path := filepath.Join(dir, "radiusd.conf")
	conf, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	conf = append(conf, strings.NewReplacer("DIR", dir, "TLS", port).Replace(RADIUSOverTLS)...)
	return cmd, errors.Join(os.WriteFile(path, conf, 0o600), Certificates(dir))
}

// OpenLDAP writes a slapd configuration and database to dir and returns the unstarted command.
func OpenLDAP(dir, addr string) (*exec.Cmd, error) {
	conf := strings.ReplaceAll(`include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
loglevel none
database mdb
suffix "dc=example,dc=org"
rootdn "cn=root,dc=example,dc=org"
rootpw rootpw
directory DIR/db
dbnosync
index uid eq
`, "DIR", dir)

	ldif := "dn: " + Base + "\nobjectClass: dcObject\nobjectClass: organization\ndc: example\no: Example\n\n" +
		"dn: uid=" + User + "," + Base + "\nobjectClass: inetOrgPerson\nuid: " + User + "\ncn: a\nsn: a\nuserPassword: " + Password + "\n"
	err := errors.Join(os.WriteFile(filepath.Join(dir, "slapd.conf"), []byte(conf), 0o600),
		os.WriteFile(filepath.Join(dir, "users.ldif"), []byte(ldif), 0o600), os.Mkdir(filepath.Join(dir, "db"), 0o700))
	if err != nil {
		return nil, err
	}

	if out, err := exec.Command("/usr/sbin/slapadd",
		"-q", "-f", filepath.Join(dir, "slapd.conf"), "-b", Base, "-l", filepath.Join(dir, "users.ldif")).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("slapadd: %w: %s", err, out)
	}
	return exec.Command("/usr/sbin/slapd", "-d", "0", "-f", filepath.Join(dir, "slapd.conf"), "-h", "ldap://"+addr+"/"), nil
}
