"""Turns a directory of files into the configurations of applications, without an agent."""
