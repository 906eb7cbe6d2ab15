"""The pool on which all volumes make their blocking calls, its periodic jobs, and the responder of each volume."""
