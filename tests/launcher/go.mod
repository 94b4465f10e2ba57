module ringd.test/launcher

go 1.27.0
