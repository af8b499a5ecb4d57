"""The cost of one instance, beside other proxies. Their configurations and the stored counts of instructions are in scripts/bench.

What is measured:   rows, with their loads; contenders, with their files; lineup starts those of one round
How:                rounds, as many as plan fixes; results stores them; interval estimates a ratio
What is said:       figures has the published ones and the targets; report; publish, unless there are contradictions; agreement
The commands:       run, instructions
"""
