//go:build !integration

package testenv

const releaseBuild = false
