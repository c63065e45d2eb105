// Package operations proves that reloads, upgrades, rollouts and recoveries lose nothing, and that alarms, logs and the
// dashboard show what happens.
//
// All tests but one need the tag integration. Some need root, Chromium or other packages of "make tools".
package operations
