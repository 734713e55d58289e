//! `kontiki managed`: a server with managed membership.
