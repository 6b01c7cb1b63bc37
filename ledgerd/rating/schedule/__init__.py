"""The rate schedule: rates by partner, direction, product and prefix, each valid from and until an instant."""
