package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// product is a program under comparison that runs a daemon on one of three contenders.
type product struct {
	name  string
	find  func() (version string, err error)
	start func(dir string, daemon []string) ([]*contender, error)
}

func products(cohort string) []product {
	return []product{
		{"cohort", func() (string, error) { return "", buildCohort(&cohort) }, func(dir string, daemon []string) ([]*contender, error) {
			return startCohort(cohort, dir, daemon)
		}},
		{"uwsgi", version("uwsgi", "--version"), startUWSGI},
		{"etcdctl", version("etcdctl", "version"), startEtcd},
		{"consul", version("consul", "version"), startConsul},
	}
}

// version returns a function that queries a program's version for the table.
func version(program string, args ...string) func() (string, error) {
	return func() (string, error) {
		out, err := exec.Command(program, args...).Output()
		if err != nil {
			return "", err
		}
		for word := range strings.FieldsSeq(string(out)) {
			if strings.ContainsAny(strings.TrimPrefix(word, "v")[:1], "0123456789") {
				return word, nil
			}
		}
		return "", nil
	}
}

func buildCohort(binary *string) error {
	if *binary != "" {
		return nil
	}

	f, err := os.CreateTemp("", "cohort-")
	if err != nil {
		return err
	}
	defer f.Close()

	*binary = f.Name()
	out, err := exec.Command("go", "build", "-o", *binary, "github.com/cohortd/cohort/cmd/cohort").CombinedOutput()
	if err != nil {
		return fmt.Errorf("build cohort: %w: %s", err, out)
	}
	return nil
}

// freeAddrs returns n free loopback addresses.
func freeAddrs(n int) (all []string) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			panic(err)
		}
		defer l.Close()
		all = append(all, l.Addr().String())
	}
	return all
}

// startThree starts three contenders.
func startThree(start func(i int) (*contender, error)) (all []*contender, err error) {
	for i := range 3 {
		c, err := start(i)
		if err != nil {
			return all, err
		}
		all = append(all, c)
	}
	return all, nil
}

func startCohort(binary, dir string, daemon []string) ([]*contender, error) {
	secret, err := exec.Command(binary, "secret").Output()
	if err != nil {
		return nil, err
	}

	if err := os.WriteFile(filepath.Join(dir, "secret"), secret, 0o600); err != nil {
		return nil, err
	}

	at := freeAddrs(3)
	return startThree(func(i int) (*contender, error) {
		ini := filepath.Join(dir, fmt.Sprintf("n%d.ini", i))
		text := fmt.Sprintf(`[cohort]
node = n%d
data = %s/data%d
cluster = %s
cluster-join = %s
cluster-expect = 3
cluster-secret-file = %s/secret
legion = trial %d bf-cbc:abc
legion-attach-daemon = trial %s
`, i, dir, i, at[i], strings.Join(at, ","), dir, 90-10*i, strings.Join(daemon, " "))

		if err := os.WriteFile(ini, []byte(text), 0o600); err != nil {
			return nil, err
		}
		return startContender(dir, fmt.Sprint("cohort", i), binary, "run", ini)
	})
}

// startUWSGI starts three nodes with uWSGI's default timing and a quorum of two. It uses aes-256-cbc because OpenSSL 3
// does not enable Blowfish.
func startUWSGI(dir string, daemon []string) ([]*contender, error) {
	at := freeAddrs(3)
	return startThree(func(i int) (*contender, error) {
		var others strings.Builder
		for j, addr := range at {
			if j != i {
				fmt.Fprintf(&others, "legion-node = trial %s\n", addr)
			}
		}

		ini := filepath.Join(dir, fmt.Sprintf("u%d.ini", i))
		text := fmt.Sprintf(`[uwsgi]
master = true
socket = 127.0.0.1:0
legion = trial %s %d aes-256-cbc:0123456789abcdef0123456789abcdef 0123456789abcdef
%slegion-quorum = trial 2
legion-attach-daemon = trial %s
`, at[i], 90-10*i, others.String(), strings.Join(daemon, " "))

		if err := os.WriteFile(ini, []byte(text), 0o600); err != nil {
			return nil, err
		}
		return startContender(dir, fmt.Sprint("uwsgi", i), "uwsgi", "--ini", ini)
	})
}

// startEtcd starts one etcd server and three "etcdctl lock" clients with the default TTL. The server is the last
// element of the result.
func startEtcd(dir string, daemon []string) ([]*contender, error) {
	at := freeAddrs(2)
	server, err := startContender(dir, "etcd", "etcd", "--data-dir", filepath.Join(dir, "etcd"), "--listen-client-urls", "http://"+at[0],
		"--advertise-client-urls", "http://"+at[0], "--listen-peer-urls", "http://"+at[1])
	if err != nil {
		return nil, err
	}

	if err := waitForPort(at[0]); err != nil {
		return []*contender{server}, err
	}

	all, err := startThree(func(i int) (*contender, error) {
		return startContender(dir, fmt.Sprint("etcdctl", i), append([]string{"etcdctl", "--endpoints=" + at[0], "lock", "trial"}, daemon...)...)
	})
	return append(all, server), err
}

// startConsul starts one Consul server in development mode and three "consul lock" clients with default settings.
func startConsul(dir string, daemon []string) ([]*contender, error) {
	at := freeAddrs(2)
	_, http, _ := net.SplitHostPort(at[0])
	server, err := startContender(dir, "consul", "consul", "agent", "-dev", "-bind", "127.0.0.1", "-http-port", http, "-dns-port", "-1", "-grpc-port", "-1", "-grpc-tls-port", "-1")
	if err != nil {
		return nil, err
	}

	if err := waitForPort(at[0]); err != nil {
		return []*contender{server}, err
	}

	all, err := startThree(func(i int) (*contender, error) {
		return startContender(dir, fmt.Sprint("lock", i), append([]string{"consul", "lock", "-http-addr", at[0], "trial"}, strings.Join(daemon, " "))...)
	})
	return append(all, server), err
}
