"""perf/manual: the manual equals its records, and measuring publishes the median run. A scripted program stands in for perf/tiering."""

import json
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Each call prints the next run of runs.json, and fails if there is none.
SCRIPTED = """
import json, measure
path = measure.ROOT / "runs.json"
run, *rest = json.loads(path.read_text())
path.write_text(json.dumps(rest))
table = measure.Table("Scripted", "", [], "kvcore")
for name, figure in zip(["first", "second"], run):
    table.row(name, figure)
measure.keep("scripted", {"argv": ["/somewhere/kvcore"]})
"""
RANK_ALL = """
from figures import records, sections
for section in sections.SECTIONS:
    if record := records.load(section.name):
        print(section.name, section.score(record))
"""


class Manual(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp(prefix="kvcore-figures-"))
        self.addCleanup(shutil.rmtree, self.root)
        for folder in ("docs", "perf"):
            shutil.copytree(ROOT / folder, self.root / folder, ignore=shutil.ignore_patterns("out"))
        shutil.copy(ROOT / "README.md", self.root)

    def manual(self, *arguments, code=0):
        done = subprocess.run([sys.executable, self.root / "perf/manual", *arguments], check=False, capture_output=True, text=True)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def git(self, *arguments):
        settings = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", "-C", self.root, *settings, *arguments], text=True).strip()

    def measure(self, runs, *sections, code=0):
        self.git("init", "--quiet")
        for message in ("measured", "later"):
            self.git("commit", "--allow-empty", "-m", message)
        (self.root / "perf/tiering").write_text(SCRIPTED)
        (self.root / "runs.json").write_text(json.dumps(runs))
        return self.manual("tiering-space", *sections, "--kvcore", sys.executable, "--commit", "HEAD~", code=code)

    def edit(self, name, old, new):
        (self.root / name).write_text((self.root / name).read_text().replace(old, new))

    def assert_unchanged(self, *names):
        for name in names:
            self.assertEqual((self.root / name).read_text(), (ROOT / name).read_text())

    def test_the_pages_and_the_plot_are_what_the_records_give(self):
        self.manual("--check")

    def test_the_headline_names_the_machines_and_servers_of_its_records(self):
        for name, change in {
            "everyday": lambda record: record["machine"].update(cpu="Other CPU", usable_cpus=4),
            "memory": lambda record: record["results"]["peers"].update(valkey="Valkey server v=12.3.4"),
        }.items():
            path = self.root / f"perf/results/{name}.json"
            record = json.loads(path.read_text())
            change(record)
            path.write_text(json.dumps(record))
        self.manual("--stored")
        headline = (self.root / "README.md").read_text().partition("<!-- measured: headline -->")[2].partition("<!-- end -->")[0]
        self.assertRegex(headline, r"beside Redis \d+\.\d+ and Valkey 12\.3, .*CPUs and Other CPU, 4 CPUs")

    def test_each_record_has_a_section_that_can_rank_it(self):
        lines = subprocess.check_output([sys.executable, "-c", RANK_ALL], cwd=self.root / "perf", text=True).splitlines()
        self.assertEqual({line.split()[0] for line in lines}, {path.stem for path in self.root.glob("perf/results/*.json")})

    def test_edited_figures_are_noticed_and_restored(self):
        places = {"README.md": "(at worst ", "docs/performance.md": "| SET | ", "docs/images/comparison.svg": "mean of "}
        for name, text in places.items():
            self.edit(name, text, text + "9")
        complaint = self.manual("--check", code=1)
        for name in places:
            self.assertIn(name, complaint)
        self.manual("--stored")
        self.assert_unchanged(*places)

    def test_a_region_without_its_end_swallows_no_text(self):
        self.edit("docs/performance.md", "tls.json)).", "tls.json)).\n<!-- measured: soak -->")
        self.assertIn("soak, tls", self.manual("--stored", code=1))

    def test_the_median_run_is_published_whole(self):
        # The median run is neither the first, the middle nor the last in time, and has the worst cell.
        self.measure([[6, 6], [1, 16], [2, 2], [8, 8], [3, 3]], "--runs", "5")
        page = (self.root / "docs/performance-features.md").read_text()
        self.assertIn("| first | 1 |\n| second | 16 |\n\nMedian of 5 runs", page)
        self.assertIn(f"commit {self.git('rev-parse', '--short=8', 'HEAD~')}", page)
        self.assertNotIn('"/', (self.root / "perf/results/tiering-space.json").read_text())

    def test_failed_and_skipped_sections_keep_their_tables(self):
        output = self.measure([[1, 1], [2, 2]], "filters-cpu", code=1)
        self.assertRegex(output, "filters-cpu .* SKIPPED, needs --with redisbloom=PATH")
        self.assertRegex(output, "FAILED.*tiering-space")
        self.assert_unchanged("docs/performance-features.md", "perf/results/tiering-space.json")

    def test_too_few_runs_and_a_build_of_unknown_origin_are_refused(self):
        self.assertIn("at least 3", self.manual("--list", "--runs", "1", code=2))
        self.assertIn("go together", self.manual("--list", "--kvcore", sys.executable, code=2))


if __name__ == "__main__":
    unittest.main()
