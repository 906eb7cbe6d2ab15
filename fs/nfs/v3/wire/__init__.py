"""The parsers of NFSv3's side protocols. They run without privileges, and reach the rest only by `questions.py`."""
