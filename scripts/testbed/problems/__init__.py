"""What the problems of a tier say, with real processes. `scripts/testbed.sh problems` runs the commands.

scene       three instances with default settings, three mosquittos, and clients
healthy     a long time of upgrades, reloads, `empty` and `level`, without a problem at any moment
everyday    the same for errors, in a quiet tier with retired devices, typing errors, upgrades and rolling restarts
catalogue   incidents, and the words that must name them
incidents   reads each of them on the status page and in `tidegate top`
screenshot  the picture in the README
"""
