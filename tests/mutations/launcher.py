"""Runs a module as `python -m` does, and then prints from where it has imported `registry`."""

import runpy
import sys

if __name__ == "__main__":
    del sys.argv[0]
    try:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    finally:
        print(f"imported {sys.modules['registry'].__file__}")
