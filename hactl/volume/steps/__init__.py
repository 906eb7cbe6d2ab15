"""Carries out the steps that the state machine of a volume asks for."""
