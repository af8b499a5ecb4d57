"""Connections over a long distance, behind tidegate and behind HAProxy. docs/contributors/testing.md has the method.

__main__    the rows, their bounds and the table
route       a client, a balancer and a broker, of which one end may be beyond a link
link        a network namespace beyond a link with a delay and a bandwidth
"""
