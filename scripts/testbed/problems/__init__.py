"""What the problems of a tier say, with real processes. `scripts/testbed.sh problems` runs the commands.

scene       three instances with default settings, three mosquittos, and clients
dns         the name server of a scene that discovers its brokers
everyday    a day of upgrades, reloads, moves, scaling, rolling restarts and wrong passwords, without a false alarm
catalogue   incidents, and the words that must name them
incidents   reads each of them on the status page and in `tidegate top`
screenshot  the picture in the README
"""
