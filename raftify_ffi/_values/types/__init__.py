"""Resolves and checks annotations, and converts them to trees and text. `Since` marks what a class version adds."""
