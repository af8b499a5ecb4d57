"""Runs the commands of docs/guide from the first page to the last, in one shell, and compares their output with the pages.

pages      finds the commands and their output in a page, and compares outputs
shell      the reader's shell
dns        the name server that has the names of the brokers
lab        brokers and devices, and what the text of a section asks the reader to do besides the commands
emqx       the same for the EMQX page, which has a tier and a shell of its own
"""
