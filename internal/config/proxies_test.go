package config

import (
	"os"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestConvertReportsDefaultOfTrustedProxies(t *testing.T) {
	t.Chdir(t.TempDir())
	testenv.WriteSelfSigned(t, "a")
	for text, want := range map[string]bool{
		"[uwsgi]\nhttp = :80":                              true,
		"[uwsgi]\nhttp-socket = :80":                       true,
		"[uwsgi]\nhttps = :443,a.crt,a.key":                true,
		"[uwsgi]\nhttps2 = addr=:443,cert=a.crt,key=a.key": true,
		"[uwsgi]\nsocket = app.sock":                       true,
		"[uwsgi]\nfastrouter = 127.0.0.1:3031":             true,
		"[uwsgi]\nmodule = shop":                           true,
		"[uwsgi]\nhttp = :80\ntrusted-proxies = none":      false,
		"[uwsgi]\nattach-daemon = sleep 1":                 false,
		"[cohort]\nhttp = :80":                             false,
	} {
		writeReloadFile(t, "old.ini", text+"\n")
		c, err := Convert("old.ini", os.LookupEnv)
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.ContainsFunc(c.Remarks, func(r Remark) bool { return r.Option == "trusted-proxies" }); got != want {
			t.Errorf("%q has the remarks %v; want one about trusted-proxies: %t", text, c.Remarks, want)
		}
	}
}

func TestChangedDefaultOfTrustedProxiesPreventsSwap(t *testing.T) {
	t.Chdir(t.TempDir())
	running := loadForReload(t, "[uwsgi]\nnode = a")
	loaded := loadForReload(t, "node = a")
	if got := running.BaseDigest().Difference(loaded.BaseDigest()); got != "the default of trusted-proxies" {
		t.Errorf("the digests differ in %q", got)
	}
}
