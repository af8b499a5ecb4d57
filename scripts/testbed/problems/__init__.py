"""What the problems of a tier say, with real processes. `scripts/testbed.sh problems` runs the commands.

scene       three instances with default settings, three mosquittos, and clients
dns         the name server of a scene that discovers its brokers
healthy     a long time of upgrades, reloads, `empty` and `level`, without a problem at any moment
everyday    scaling, rolling restarts and wrong passwords in a quiet tier, without a warning about a broker or an instance
catalogue   incidents, and the words that must name them
incidents   reads each of them on the status page and in `tidegate top`
screenshot  the picture in the README
"""
