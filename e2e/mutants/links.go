package main

// linkMutants returns the mutants of the rules for the symbolic links of other users.
func linkMutants() []mutant {
	owners := suite{pkg: "./internal/sys/safepath", run: "TestForeignLinkReachesOnlyPermittedTargets", flags: "-tags=integration"}
	movable := suite{pkg: "./internal/sys/safepath", run: "TestMovableLinkDoesNotReachProtectedPath"}
	race := suite{pkg: "./internal/sys/safepath", run: "TestLinkSwappedInAfterCheckIsNotFollowed"}

	return []mutant{
		{
			"symlinks: a foreign link reaches root's socket",
			one("internal/sys/safepath/rules.go", "isForeign(l.owner) && !isForeign(r.file.stat.Uid)", "false"),
			owners,
		},
		{
			"symlinks: a foreign link reaches the socket of another node",
			one("internal/sys/safepath/rules.go", "sameFile(l.dir, r.dir.stat)", "true"),
			owners,
		},
		{
			"symlinks: a foreign link changes the name of a file",
			one("internal/sys/safepath/rules.go", "r.name == filepath.Base(path)", "true"),
			owners,
		},
		{
			"symlinks: a foreign link passes through /proc",
			one("internal/sys/safepath/rules.go", "if l.entersProc {", "if false {"),
			owners,
		},
		{
			"symlinks: a link in a sticky directory is exempt",
			one("internal/sys/safepath/rules.go", " && !isSticky(l.dir)", ""),
			owners,
		},
		{
			"symlinks: a requested name is exempt",
			one("internal/sys/safepath/safepath.go", "bool { return false }", "bool { return true }"),
			owners,
		},
		{
			"symlinks: protected paths are reachable",
			one("internal/sys/safepath/rules.go", "if exists &&", "if false && exists &&"),
			movable,
		},
		{
			"symlinks: a movable link is trusted",
			one("internal/sys/safepath/resolve.go", "r.exposed || isForeign(e.stat.Uid)", "isForeign(e.stat.Uid)"),
			movable,
		},
		{
			"symlinks: the socket is dialed by name after the check",
			one("internal/sys/safepath/safepath.go", "network, fdPath(socket))", "network, address)"),
			race,
		},
		{
			"symlinks: the file is opened through a new link",
			one("internal/sys/safepath/safepath.go", "flag|unix.O_NOFOLLOW", "flag"),
			race,
		},
		{
			"symlinks: error pages are not protected",
			one("router/errorpage.go", "isProtected(file, info)", "false"),
			e2eTest("operations", "TestErrorPageLinkServesNoSecret"),
		},
		{
			"symlinks: files of processes are served",
			one("internal/gateway/pathutil/protected.go", " || o.inProc", ""),
			suite{pkg: "./internal/gateway/pathutil", run: "TestProtectedContainsProcessFiles"},
		},
		{
			"symlinks: files of other mount namespaces are served",
			one("internal/gateway/pathutil/origin.go", "!isMountedHere(fd, real)", "false"),
			suite{pkg: "./internal/gateway/pathutil", run: "TestProtectedContainsFilesOfOtherMountNamespace", flags: "-tags=integration"},
		},
		{
			"symlinks: preloaded files are not protected",
			one("internal/gateway/pathutil/protected.go", "o != nil && p.containsOrigin(o)", "false"),
			e2eTest("operations", "TestStartRefusesLink"),
		},
		{
			"symlinks: a replaced share is not checked",
			one("internal/webdav/server.go", "m.exposes == nil ||", "true ||"),
			e2eTest("operations", "TestShareReplacedByLinkServesNoSecret"),
		},
	}
}
