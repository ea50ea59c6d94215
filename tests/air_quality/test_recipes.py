"""Runs the commands of the recipes page, and checks the output that the page shows."""

import os
import re
import subprocess
import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/analyse/recipes.md"


class Recipes(unittest.TestCase):
    def test_output_is_as_documented(self):
        command = [sys.executable, ROOT / ".ci/docs.py", "run", PAGE, os.environ["BIN_DIR"]]
        run = subprocess.run(command, env=os.environ | {"FIRE": os.path.abspath(os.environ["FIRE"])}, capture_output=True, text=True)
        self.assertEqual(run.returncode, 0, run.stderr)
        outputs = re.findall(r"```csv\n(.*?)```", PAGE.read_text(), re.S)
        self.assertEqual(len(outputs), 10)
        for output in outputs:
            self.assertIn(output, run.stdout)
