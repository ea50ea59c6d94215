"""Tests of the Windows programs under Wine, alone and together with those for Linux.

`WINE` is the path of `wine64`, whose server must be running. `WINDOWS_BIN_DIR` contains the Windows programs.
The process ids that they report are Wine's. Never pass one to `os.kill`; use `overlay fault kill`.
"""
