"""Runs the commands of docs/guide from the first page to the last, in one shell, and compares their output with the pages.

pages      finds the commands and their output in a page, and compares outputs
shell      the reader's shell
dns        the name server that has the names of the brokers
lab        brokers and devices, and what the text of a section asks the reader to do besides the commands
emqx       the same for the EMQX page, which has a tier and a shell of its own
recipe     finds the commands and settings in a section of any page
reference  plays the recipes of the reference that move clients
two_ports  the lab of those recipes, whose brokers have two ports, and the check of a recipe's end
"""
