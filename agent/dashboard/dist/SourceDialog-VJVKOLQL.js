import{c as o}from"/assets/chunk-TN4QNIWC.js";import"/assets/chunk-G2QJV2VT.js";import"/assets/chunk-5N4RPMK7.js";export{o as SourceDialog};
