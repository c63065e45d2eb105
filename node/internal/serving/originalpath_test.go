package serving

import "testing"

func TestRulesBelowRewriteTestOriginalPathOfStaticFile(t *testing.T) {
	const site = "check-static = ROOT\nstatic-index = index.html\nroute = ^/(doc|private|dump) rewrite:/index\n"
	wantOutcomes(t, site+"route = ^/private/ basicauth:r,ann:pw\nroute = ^/doc/index\\.html$ return:403", map[string]string{
		"/private/index.html": "401", "/private/": "401", "ann@/private/": "private", "/doc/": "403", "/dump.sql": "dump",
		"/private/absent": "404",
	})

	// Exemptions, and the order of logins, count as they do without the rewrite.
	wantOutcomes(t, site+"route = ^/doc/ last:\nroute = \\.html$ return:403", map[string]string{"/doc/": "doc", "/private/": "403"})
	wantOutcomes(t, site+"route = ^/doc/ basicauth:r,ann:pw\nroute = ^/d basicauth:r,bob:pw", map[string]string{
		"ann@/doc/": "doc", "bob@/doc/": "401",
	})

	// These rules list the paths that the application may receive.
	wantOutcomes(t, site+"route-if-not = equal:${PATH_INFO};/index return:403\nroute = ^/(?!index) return:403", map[string]string{
		"/dump.sql": "dump",
	})
}

func TestURIRulesAndErrorStatusesCoverScriptsButNotIndexFiles(t *testing.T) {
	for rule, status := range map[string]string{
		`route = ^/(admin|doc/index)\.php$ return:410`:                   "410",
		`route = ^/(admin|doc/index)\.php$ break:503`:                    "503",
		`route-uri = ^/(admin|doc/index)\.php(\?a)?$ return:410`:         "410",
		`route-uri = ^/(admin|doc/index)\.php(\?a)?$ return:403`:         "403",
		`route-uri = ^/(admin|doc/index)\.php(\?a)?$ basicauth:r,ann:pw`: "401",
	} {
		wantOutcomes(t, rule+"\n"+phpPool, map[string]string{
			"/admin.php/x": status, "/%61dmin.php/x?a": status, "/doc/": "ran /doc/index.php", "/a.php/x": "ran /a.php",
		})
	}

	wantOutcomes(t, "route-if-not = startswith:${PATH_INFO};/a.php/ return:410\n"+phpPool, map[string]string{"/a.php/x": "ran /a.php"})
	wantOutcomes(t, "route = ^/a\\.php$ redirect:/b\n"+phpPool, map[string]string{"/a.php/x": "ran /a.php"})
}
