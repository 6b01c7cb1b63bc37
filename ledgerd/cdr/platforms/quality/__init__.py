"""Reads voice quality figures: RTCP, rtpengine's statistics, and the reports of telephones."""
